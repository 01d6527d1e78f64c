"""Execute commands on hosts, as steps that can be undone, and talk to the user meanwhile."""
