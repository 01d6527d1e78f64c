"""Child processes: starting and supervising them, and the settings and sockets they receive."""
