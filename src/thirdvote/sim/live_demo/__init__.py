"""`thirdvote demo --dashboard`: a real arbitrator and its dashboard, with simulated nodes."""
