"""What the arbitrator knows about clusters, apart from their votes."""
