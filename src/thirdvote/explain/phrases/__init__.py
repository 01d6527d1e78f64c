"""The words that the arbitrator's log shares with all screens. These modules decide nothing."""
