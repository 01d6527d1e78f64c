"""Word the headlines and rows of Status, for the dashboard and the terminal."""
