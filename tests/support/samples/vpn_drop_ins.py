"""The drop-ins with which version 0.11.0 kept systemd from stopping a VPN, without comments."""

OLD_GROUP_DROP_IN = "[Unit]\nDefaultDependencies=no\nAfter=basic.target\n"
OLD_DROP_IN = f"{OLD_GROUP_DROP_IN}[Service]\nSlice=system.slice\n"
