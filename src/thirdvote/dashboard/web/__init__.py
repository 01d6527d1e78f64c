"""The dashboard's web server: login, pages, API and metrics."""
