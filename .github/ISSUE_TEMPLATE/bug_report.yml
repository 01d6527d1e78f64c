name: Bug report
description: Report something that does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        Report a vulnerability privately, on the **Security** tab.
        Do not paste keys, passwords, dashboard links or the setup command, which contains a token.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Describe what you did, what you expected, and what happened instead.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: >
        The output of `thirdvote --version`.
        With Docker, run `docker exec thirdvote thirdvote --version`.
    validations:
      required: true
  - type: input
    id: setup
    attributes:
      label: Setup
      description: How is the arbitrator installed, and what do the nodes run?
      placeholder: Docker on a Synology NAS, two nodes with Proxmox VE 9
  - type: textarea
    id: doctor
    attributes:
      label: Output of thirdvote doctor
      description: >
        Run `thirdvote doctor` on the arbitrator's host.
        With Docker, run `docker exec thirdvote thirdvote doctor`.
        The output can contain host names and addresses, which you may replace.
        If you cannot run the command, say why.
      render: text
    validations:
      required: true
  - type: textarea
    id: log
    attributes:
      label: Log
      description: >
        The lines around the time of the problem, from `docker logs thirdvote` or
        `journalctl -u thirdvote`.
      render: text
  - type: textarea
    id: node
    attributes:
      label: Output from a Proxmox VE node
      description: |
        Run this on each node that is up. The output contains host names and addresses.

        ```sh
        pveversion; pvecm status; ha-manager status; cat /etc/corosync/corosync.conf
        corosync-qdevice-tool -sv; systemctl list-jobs; tail -n 40 /var/log/thirdvote-take-over.log
        journalctl --no-pager -n 200 -u corosync -u corosync-qdevice -u 'pve-ha-*' -u pve-guests
        ```
      render: text
