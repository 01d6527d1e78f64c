"""The HTTP server that the dashboard and the enrolment process share."""
