"""Tools that set up, check, document and release the project. They are not installed."""
