# The shop with a user and TLS between its services and the broker; docs/how-to/images.md has the steps:
#
#   docker compose -f docker/compose.shop.yaml -f docker/compose.secure.yaml up

# A service gets the CA's certificate and no key.
x-client: &client
  environment:
    MQ_ACCESS_KEY: ${MQ_ACCESS_KEY:-shop}
    MQ_SECRET_KEY: ${MQ_SECRET_KEY:-}
    MQ_CA_FILE: /etc/checkback/ca.pem
  volumes: [./tls/ca.pem:/etc/checkback/ca.pem:ro]

services:
  broker:
    command:
      - up
      - --config=/etc/checkback/broker.conf
      - --tls-ca=/etc/checkback/ca.pem
      - --tls-cert=/etc/checkback/broker.pem
      - --tls-key=/etc/checkback/broker-key.pem
    # Commands in this container act as a node.
    environment:
      MQ_CA_FILE: /etc/checkback/ca.pem
      MQ_CERT_FILE: /etc/checkback/broker.pem
      MQ_KEY_FILE: /etc/checkback/broker-key.pem
    volumes:
      - ./tls/ca.pem:/etc/checkback/ca.pem:ro
      - ./tls/broker.pem:/etc/checkback/broker.pem:ro
      - ./tls/broker-key.pem:/etc/checkback/broker-key.pem:ro

  topics: *client
  products: *client
  orders: *client
  red-packets: *client
  flash-sale: *client
  points: *client
  logistics: *client
  notifications: *client
  analytics: *client
