"""Find the Proxmox VE guests that would stay down if a node failed. Start at `guest_check`."""
