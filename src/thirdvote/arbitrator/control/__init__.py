"""The local sockets through which commands and child processes reach the arbitrator."""
