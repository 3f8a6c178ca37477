# One node of a cluster for production. Run it on each machine, in the folder `container` of an unpacked release archive:
#
#   echo PEERS=mq1,mq2,mq3 > .env
#   docker compose -f compose.node.yaml up --wait
#
# The folder `secrets` beside this file has cluster.key, and user 10001 must be able to read it. See docs/start/install.md.
name: minimq-node

x-container: &container
  image: minimq:0.2.0
  pull_policy: never
  build: { context: .., dockerfile: container/Dockerfile }
  read_only: true
  # A node finds itself in the list by the addresses of its machine.
  network_mode: host

services:
  node:
    <<: *container
    command: minimq node --peers "${PEERS:?name the machines in the file .env, as in PEERS=mq1,mq2,mq3}" --key /etc/minimq/cluster.key ${OPTIONS:-}
    volumes: [data:/data, ./secrets:/etc/minimq:ro]
    restart: unless-stopped
    # At SIGTERM a master hands over, and forwards requests for up to 40 s.
    stop_grace_period: 90s

  # One run. Let cron start it on one machine:  docker compose -f compose.node.yaml run --rm backup
  backup:
    <<: *container
    profiles: [backup]
    # A backup only grows, so it must not share the node's disk.
    command: [mqadmin, backup, "${BACKUP_TO:-/mnt/minimq-backup/broker-a}", --apart-from, /node, -b, broker-a, -n, "127.0.0.1:9876",
              --users, --passphrase-file, /etc/minimq/passphrase, --credentials, /etc/minimq/backup.yml, --tls-ca, /etc/minimq/cluster.ca.pem]
    environment: [AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, AWS_REGION, AWS_ENDPOINT, AWS_ALLOW_HTTP, AWS_TIMEOUT, AWS_CONDITIONAL_PUT]
    volumes: ["${BACKUP_DISK:-/mnt/minimq-backup}:/mnt/minimq-backup", data:/node:ro, ./secrets:/etc/minimq:ro]

volumes:
  data:
