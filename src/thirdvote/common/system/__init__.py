"""The process's environment: logging, signals, systemd, threads and the kind of host."""
