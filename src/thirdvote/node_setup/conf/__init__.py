"""Parse, model and edit the text of corosync.conf. Nothing here does I/O."""
