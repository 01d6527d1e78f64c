"""The requests that a node sends to the arbitrator's enrolment port."""
