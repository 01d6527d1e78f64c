# The arbitrator, for `docker compose up -d`. docs/docker.md explains more.
# With Podman, use the quadlet packaging/podman/thirdvote.container instead of this file.
# Put your own changes in compose.override.yaml, which updates do not overwrite.
services:
  thirdvote:
    # The fixed name keeps a copy of this file in another folder from starting a second, empty arbitrator.
    container_name: &name thirdvote
    # To use a published image, set THIRDVOTE_IMAGE=registry.example/thirdvote:0.13.0 in the file .env.
    image: ${THIRDVOTE_IMAGE:-thirdvote}
    build:
      # Otherwise, the image is built from this checkout.
      context: .
      dockerfile: packaging/container/Containerfile
    restart: unless-stopped
    # Change ports here, because compose.override.yaml can only add some.
    # On a NAS, replace `ports:` and the four lines below it with `network_mode: host`, so that nodes connect directly.
    ports:
      - "5403:5403"  # the vote
      - "2222:2222"  # enrolment over SSH: `pvecm qdevice setup`, after `thirdvote enroll open`
      - "5443:5443"  # enrolment over HTTPS: the pasted command, `thirdvote join`
      - "5480:5480"  # the dashboard, at https://IP-ADDRESS:5480. With "127.0.0.1:5480:5480", only this host can open it
    environment:
      ARBITRATOR_CONTAINER: *name  # used in the commands that it prints
      # Optional: the address at which nodes reach this host. By default, the dashboard uses the address in your browser.
      THIRDVOTE_ADDRESS: ${THIRDVOTE_ADDRESS:-}
      THIRDVOTE_ENROLL_ADDRESS: ${THIRDVOTE_ENROLL_ADDRESS:-}  # the same setting; takes precedence
      # Set any setting from docs/settings.md in the file .env, for example TZ=Europe/Berlin. Only limits must be added here.
      TZ: ${TZ:-}
      THIRDVOTE_CONFIG: ${THIRDVOTE_CONFIG:-}
      THIRDVOTE_HANDOVER: ${THIRDVOTE_HANDOVER:-}
      THIRDVOTE_LEDGER: ${THIRDVOTE_LEDGER:-}
      THIRDVOTE_LISTEN_OUTSIDE: ${THIRDVOTE_LISTEN_OUTSIDE:-}
      THIRDVOTE_MQTT: ${THIRDVOTE_MQTT:-}
      THIRDVOTE_MQTT_PASSWORD_FILE: ${THIRDVOTE_MQTT_PASSWORD_FILE:-}
      THIRDVOTE_NOTIFY: ${THIRDVOTE_NOTIFY:-}
      THIRDVOTE_NOTIFY_FILE: ${THIRDVOTE_NOTIFY_FILE:-}
      THIRDVOTE_DASHBOARD: ${THIRDVOTE_DASHBOARD:-*:5480}
      # These have no value here: they are set only if .env sets them.
      THIRDVOTE_LISTEN:
      THIRDVOTE_TLS:
      THIRDVOTE_CLIENT_CERT:
      THIRDVOTE_LATE_ANSWERS:
      THIRDVOTE_TEST_ALGORITHM:
      THIRDVOTE_KEEP_ACTIVE_PARTITION:
      THIRDVOTE_HISTORY:
      THIRDVOTE_HOST_NAMES:
      THIRDVOTE_ENROLL_SSH:
      THIRDVOTE_ENROLL_HTTPS:
      THIRDVOTE_ENROLL_PASSWORD:
      THIRDVOTE_ENROLL_PASSWORD_FILE:
      THIRDVOTE_ENROLL_ALWAYS:
      THIRDVOTE_DASHBOARD_ACCESS:
      THIRDVOTE_DASHBOARD_PASSWORD_FILE:
      THIRDVOTE_DASHBOARD_URL:
      THIRDVOTE_DASHBOARD_TLS:
      THIRDVOTE_DASHBOARD_CERTIFICATE:
      THIRDVOTE_DASHBOARD_KEY:
      THIRDVOTE_DASHBOARD_PROXY_ADDRESS:
      THIRDVOTE_DASHBOARD_PROXY_HEADER:
      THIRDVOTE_NOTIFY_DELAY:
      THIRDVOTE_HEARTBEAT_URL:
      THIRDVOTE_MQTT_CA_FILE:
      THIRDVOTE_MQTT_PREFIX:
      THIRDVOTE_HISTORY_DAYS:
      THIRDVOTE_LOG_FORMAT:
      THIRDVOTE_LOG_LEVEL:
      THIRDVOTE_MAX_CLIENTS:
    # For automation only: one enrolment password of your own, instead of a new one for each window. Set
    # THIRDVOTE_ENROLL_PASSWORD_FILE=/run/secrets/enroll-password in .env.
    # secrets:
    #   - enroll-password
    volumes:
      - thirdvote:/var/lib/thirdvote  # all data: certificates, ledger, history, SSH host key
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 15s
    logging:
      driver: json-file  # other log drivers may not accept these options
      options: {max-size: 10m, max-file: "3"}
    # Older Docker engines write after each check. To let disks spin down, set `test: [NONE]`.
    healthcheck:
      test: [CMD, thirdvote, doctor, --quick]
      interval: 30s
      timeout: 60s
      start_period: 300s

volumes:
  thirdvote:

# secrets:
#   enroll-password:
#     file: ./enroll-password
