"""An SSH server that emulates a corosync-qnetd host, for `pvecm qdevice setup` and crmsh.

These tools log in as root, upload a certificate request, and run a few shell commands to have it
signed. Here they get an in-memory file system (`files`, `sftp`) and a small shell (`shell_parser`,
`shell_interpreter`) with emulated commands (`shell_commands`, `stock_commands`).
"""
