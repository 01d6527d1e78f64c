"""Send one message through Apprise. Only the sending process uses this package."""
