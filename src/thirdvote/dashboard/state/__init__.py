"""What the dashboard knows about the arbitrator, live and stored."""
