# Puts the arbitrator on the host's network, so that nodes connect directly. In the folder with compose.yaml, run:
#
#   cp -i packaging/container/compose.host.yaml compose.override.yaml && docker compose up -d
#
# If cp asks to overwrite an existing file, answer n, add these lines to your file, and run `docker compose up -d`.
services:
  thirdvote:
    ports: !reset []
    network_mode: host
