# A cluster for development. In the folder `container` of an unpacked release archive:  docker compose up --wait
#
# Clients connect to the address that the broker advertises, and so does the proxy. All roles share one network namespace,
# so that 127.0.0.1 is right both for them and for clients on the host.
name: minimq

# Published ports arrive at the container's own address. `ports` below keeps other machines out.
x-listen: &listen
  MINIMQ_BINDADDRESS: 0.0.0.0

x-role: &role
  image: minimq:0.2.0
  pull_policy: never
  read_only: true
  environment: *listen
  volumes: [data:/data]
  stop_grace_period: 60s

services:
  namesrv:
    <<: *role
    build: { context: .., dockerfile: container/Dockerfile }
    command: [mqnamesrv]
    healthcheck: { test: [CMD, minimq, probe, "5558"] }
    # Only for this machine, since there is no access control. Each port must have the same number on both sides.
    ports:
      - 127.0.0.1:9876:9876 # name server
      - 127.0.0.1:10911:10911 # broker
      - 127.0.0.1:10909:10909 # broker, VIP channel
      - 127.0.0.1:10920:10920 # filter server
      - 127.0.0.1:8081:8081 # proxy

  broker:
    <<: *role
    network_mode: service:namesrv
    command: [mqbroker, -n, 127.0.0.1:9876]
    environment:
      <<: *listen
      MINIMQ_BROKERNAME: broker-a
      MINIMQ_BROKERIP1: 127.0.0.1
    healthcheck: { test: [CMD, minimq, probe, "5557"] }
    depends_on:
      namesrv: { condition: service_healthy, restart: true }

  filtersrv:
    <<: *role
    network_mode: service:namesrv
    command: [mqfiltersrv, --broker, 127.0.0.1:10911]
    environment:
      <<: *listen
      MINIMQ_LISTENPORT: "10920"
      MINIMQ_FILTERSERVERIP: 127.0.0.1
    healthcheck: { test: [CMD, minimq, probe, "5559"] }
    depends_on:
      namesrv: { condition: service_healthy, restart: true }
      broker: { condition: service_healthy }

  proxy:
    <<: *role
    network_mode: service:namesrv
    command: [mqproxy, -n, 127.0.0.1:9876]
    healthcheck: { test: [CMD, minimq, probe, "5560"] }
    depends_on:
      namesrv: { condition: service_healthy, restart: true }
      broker: { condition: service_healthy }

volumes:
  data:
