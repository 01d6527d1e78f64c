# Gives the container its own IP address in the nodes' network. Enrolment over SSH can then use port 22, as `pvecm qdevice setup` expects.
# In the folder with compose.yaml, run:
#
#   cp -i packaging/container/compose.macvlan.yaml compose.override.yaml
#
# If cp asks to overwrite an existing file, answer n, and add these lines to your file.
# In that file, enter your interface, subnet, gateway and a free address. Then run `docker compose up -d`.
# The host itself cannot reach this address.
services:
  thirdvote:
    environment:
      THIRDVOTE_ENROLL_ADDRESS: 192.168.1.53
      THIRDVOTE_ENROLL_SSH: "22"
    sysctls:
      net.ipv4.ip_unprivileged_port_start: 0  # needs Linux 4.11 or later
    networks:
      nodes:
        ipv4_address: 192.168.1.53

networks:
  nodes:
    driver: macvlan
    driver_opts:
      parent: eth0
    ipam:
      config:
        - subnet: 192.168.1.0/24
          gateway: 192.168.1.1
