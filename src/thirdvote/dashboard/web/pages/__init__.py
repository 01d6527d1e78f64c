"""The dashboard's HTML pages. They are rendered on the server, and work without JavaScript."""
