"""Sockets: TCP and Unix listeners, TLS and name resolution."""
