# The shop with a user and TLS between its services and the broker. In the root of the repository, run:
#
#   mq cert ca --dir docker/tls
#   mq cert node broker 127.0.0.1 localhost --dir docker/tls
#   sudo chown 10001 docker/tls/broker-key.pem    # the user of the image has to read it
#   export COMPOSE_FILE=docker/compose.shop.yaml:docker/compose.secure.yaml MQ_SECRET_KEY=$(openssl rand -hex 20)
#   docker compose up --detach --wait broker
#   printenv MQ_SECRET_KEY | docker compose exec -T -e NAMESRV_ADDR=127.0.0.1:9876 broker mq user add shop --secret-file -
#   docker compose exec -e NAMESRV_ADDR=127.0.0.1:9876 broker mq acl allow shop Pub,Sub,Get,Create 'Topic:*' 'Group:*'
#   docker compose exec -e NAMESRV_ADDR=127.0.0.1:9876 broker mq acl allow shop Get 'Cluster:*'
#   docker compose up
#
# Keep MQ_SECRET_KEY in docker/.env for the next start.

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
