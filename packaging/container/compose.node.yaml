# One node of a cluster for production. Run it on each machine, in the folder `container` of an unpacked release archive:
#
#   PEERS=mq1,mq2,mq3 docker compose -f compose.node.yaml up --wait
#
# The folder `secrets` beside this file has cluster.key, and user 10001 must be able to read it. See docs/start/install.md.
name: minimq-node

x-container: &container
  image: minimq:0.1.6
  pull_policy: never
  build: { context: .., dockerfile: container/Dockerfile }
  read_only: true
  # A node finds itself in the list by the addresses of its machine.
  network_mode: host

services:
  node:
    <<: *container
    command: [minimq, node, --peers, "${PEERS:?name the machines, as in PEERS=mq1,mq2,mq3}", --key, /etc/minimq/cluster.key]
    volumes: [data:/data, ./secrets:/etc/minimq:ro]
    restart: unless-stopped
    # At SIGTERM a master hands over, and forwards requests for up to 40 s.
    stop_grace_period: 90s

  # One run. Let cron start it on one machine:  docker compose -f compose.node.yaml run --rm backup
  backup:
    <<: *container
    profiles: [backup]
    command: [mqadmin, backup, broker-a, -b, broker-a, -n, "127.0.0.1:9876", --users, --passphrase-file, /etc/minimq/passphrase,
              --credentials, /etc/minimq/backup.yml, --tls-ca, /etc/minimq/cluster.ca.pem]
    volumes: [backups:/data, ./secrets:/etc/minimq:ro]

volumes:
  data:
  backups:
