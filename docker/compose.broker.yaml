# The broker alone: docker compose -f docker/compose.broker.yaml up
#
# Clients on this machine use the name server 127.0.0.1:9876, or 127.0.0.1:8081 with gRPC. A container that sends messages shares
# the broker's network: `docker run --network container:checkback-broker-broker-1 …`.
name: checkback-broker

services:
  broker:
    image: checkback/mq
    build: {context: .., dockerfile: docker/Dockerfile, target: mq}
    pull_policy: never
    restart: unless-stopped
    # The broker has no users, so its ports are published on loopback only.
    command: [up, --config=/etc/checkback/broker.conf, --insecure]
    ports:
      - 127.0.0.1:8081:8081 # broker, for gRPC clients
      - 127.0.0.1:9876:9876 # name server
      - 127.0.0.1:9886:9886 # console, which only reads here
      - 127.0.0.1:10909:10909 # broker, for clients before 4.5
      - 127.0.0.1:10911:10911 # broker
    volumes: [store:/var/lib/checkback]

volumes:
  store:
