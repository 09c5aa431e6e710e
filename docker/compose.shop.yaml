# The shop as it would be deployed, with a container for each service: docker compose -f docker/compose.shop.yaml up
#
# It has no pages, because they kill and restart processes. compose.yaml has them. Once it is healthy, this command exercises it:
#
#   docker compose -f docker/compose.shop.yaml run --rm --no-deps products walk
#
# The secrets below are for a demo on this machine. Before anybody else can reach the shop, set SESSION_KEY, ADMIN_TOKEN,
# GATEWAY_API_KEY, GATEWAY_WEBHOOK_SECRET, PARTNERS_SECRET, DATABASE_PASSWORD and PRESET_USERS in the environment or in docker/.env.
# Use only letters and digits in the password, which MariaDB reads only when its volume is new. Set PROOF_DIFFICULTY=1000000, so
# that each attempt in a flash sale costs a bot a second. Put a TLS proxy in front of port 8080, and leave the other ports closed.
# The proxy must set X-Forwarded-For to its client's address, on which the rate limits depend.
#
# The services have --insecure, because a published port reaches a container from outside. All ports are published on loopback only.
# The broker is open, too; compose.secure.yaml gives it a user and TLS.
name: checkback

# `network` owns the network of all containers, so each address means the same in all of them and on this machine. Clients on
# this machine therefore reach the broker at the address that the name server tells them. Your own container can join with
# `--network container:checkback-network-1`. After a reboot, Docker may start the containers out of order
# (https://github.com/moby/moby/issues/50326). Repeat the `up` command then.
x-container: &container
  network_mode: service:network
  restart: unless-stopped
  # A service completes its requests in progress.
  stop_grace_period: 30s

# One service builds each image, because docker builds all of them at the same time. Nobody publishes these images. A registry could
# only have something else under their names.

x-order-service: &order-service
  <<: *container
  image: checkback/order-service
  pull_policy: never
  depends_on:
    topics: {condition: service_completed_successfully}
    mariadb: {condition: service_healthy}

x-seckill-demo: &seckill-demo
  <<: *container
  image: checkback/seckill-demo
  pull_policy: never

# The simulated third parties. Their image has no health check, because its other commands end by themselves.
x-simulator: &simulator
  <<: *seckill-demo
  healthcheck: {test: [CMD, seckill-demo, ready], interval: 5s, timeout: 5s, start_period: 60s}
  depends_on:
    mariadb: {condition: service_healthy}

x-secrets: &secrets
  SESSION_KEY: ${SESSION_KEY:-checkback-demo-sessions}
  ADMIN_TOKEN: ${ADMIN_TOKEN:-checkback-demo-admin}
  PARTNERS_SECRET: ${PARTNERS_SECRET:-checkback-demo-partners}

x-gateway-secrets: &gateway-secrets
  GATEWAY_API_KEY: ${GATEWAY_API_KEY:-checkback-demo-gateway}
  GATEWAY_WEBHOOK_SECRET: ${GATEWAY_WEBHOOK_SECRET:-checkback-demo-webhooks}

services:
  network:
    image: busybox:1
    command: [sleep, infinity]
    init: true
    restart: unless-stopped
    user: "65534"
    ports:
      - 127.0.0.1:8080:8080 # the shop's reverse proxy
      - 127.0.0.1:8081:8081 # broker, for gRPC clients
      - 127.0.0.1:8082:8082 # payment gateway
      - 127.0.0.1:8083:8083 # red packets
      - 127.0.0.1:8084:8084 # flash sale
      - 127.0.0.1:8085:8085 # points
      - 127.0.0.1:8086:8086 # logistics
      - 127.0.0.1:8087:8087 # notifications
      - 127.0.0.1:8088:8088 # carrier and SMS provider
      - 127.0.0.1:8089:8089 # analytics
      - 127.0.0.1:8091:8091 # orders
      - 127.0.0.1:9876:9876 # name server
      - 127.0.0.1:9886:9886 # console, which only reads here
      - 127.0.0.1:10909:10909 # broker, for clients before 4.5
      - 127.0.0.1:10911:10911 # broker

  mariadb:
    <<: *container
    image: mariadb:10.11
    # Analytics reads the binary log and needs its settings.
    command:
      - --bind-address=127.0.0.1
      - --skip-name-resolve=1
      - --max-connections=300
      - --log-bin=binlog
      - --sync-binlog=1
      - --binlog-format=ROW
      - --binlog-row-metadata=FULL
      - --expire-logs-days=7
    environment:
      MARIADB_RANDOM_ROOT_PASSWORD: "yes"
      MARIADB_USER: shop
      MARIADB_PASSWORD: ${DATABASE_PASSWORD:-checkback-demo-database}
    volumes:
      - mariadb:/var/lib/mysql
      - ./mariadb:/docker-entrypoint-initdb.d:ro
    healthcheck: {test: [CMD, healthcheck.sh, --connect, --innodb_initialized], interval: 5s, start_period: 60s}

  # Reservations are stored only here, so every write is logged and nothing is evicted.
  redis:
    <<: *container
    image: redis:7
    command: [redis-server, --bind, 127.0.0.1, --appendonly, "yes", --save, "", --maxmemory-policy, noeviction]
    volumes: [redis:/data]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 5s, start_period: 60s}

  broker:
    <<: *container
    image: checkback/mq
    build: {context: .., dockerfile: docker/Dockerfile, target: mq}
    pull_policy: never
    # compose.secure.yaml replaces the command. A variable MQ_INSECURE would survive that.
    command: [up, --config=/etc/checkback/broker.conf, --insecure]
    volumes: [broker:/var/lib/checkback]

  # Consumers are ready for the first message of a topic that exists.
  topics:
    <<: *seckill-demo
    build: {context: .., dockerfile: docker/Dockerfile, target: seckill-demo}
    command: [prepare, topics, --orders-per-second=200]
    restart: on-failure
    depends_on:
      broker: {condition: service_healthy}

  products:
    <<: *seckill-demo
    command: [prepare, products]
    restart: on-failure
    environment: *secrets
    depends_on:
      orders: {condition: service_healthy}

  orders:
    <<: *order-service
    build: {context: .., dockerfile: docker/Dockerfile, target: order-service}
    command: [serve, --insecure]
    environment:
      <<: [*secrets, *gateway-secrets]
      LISTEN: 0.0.0.0:8091
      GATEWAY_URL: ${GATEWAY_URL:-http://127.0.0.1:8082}
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_orders
      PRESET_USERS: ${PRESET_USERS:-ada:demo-password,bob:demo-password,cleo:demo-password}
      # The gateway's page may send buyers back to these hosts.
      RETURN_HOSTS: ${RETURN_HOSTS:-localhost,127.0.0.1}
      # An unpaid order is closed after this time.
      CLOSE_AFTER_SECONDS: ${CLOSE_AFTER_SECONDS:-30}

  gateway:
    <<: *simulator
    command: [gateway, --insecure]
    environment:
      <<: [*secrets, *gateway-secrets]
      LISTEN: 0.0.0.0:8082
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_gateway

  red-packets:
    <<: *order-service
    command: [red-packets, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8083
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_red_packets

  flash-sale:
    <<: *container
    image: checkback/flash-sale
    build: {context: .., dockerfile: docker/Dockerfile, target: flash-sale}
    pull_policy: never
    command: [serve, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8084
      # `front` names the address of each client.
      PROXIES: 127.0.0.1
      # Browsers can do a million in a second; `seckill-demo walk` has to solve hundreds of proofs.
      PROOF_DIFFICULTY: ${PROOF_DIFFICULTY:-1000}
    depends_on:
      topics: {condition: service_completed_successfully}
      redis: {condition: service_healthy}

  # One address for all services. It serves the state of the sales and the sold-out response from its cache.
  front:
    <<: *container
    image: nginx:1
    command: [nginx, -e, stderr, -p, /var/cache/nginx, -c, /etc/nginx/nginx.conf]
    volumes: [./nginx/nginx.conf:/etc/nginx/nginx.conf:ro]
    healthcheck: {test: [CMD, curl, --fail, --silent, http://127.0.0.1:8080/products], interval: 5s, start_period: 60s}

  points:
    <<: *order-service
    command: [points, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8085
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_points

  logistics:
    <<: *order-service
    command: [logistics, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8086
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_logistics

  notifications:
    <<: *order-service
    command: [notifications, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8087
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_notifications

  partners:
    <<: *simulator
    command: [partners, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8088
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_partners

  analytics:
    <<: *order-service
    command: [analytics, --insecure]
    environment:
      <<: *secrets
      LISTEN: 0.0.0.0:8089
      SOURCE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_orders
      DATABASE_URL: mysql://shop:${DATABASE_PASSWORD:-checkback-demo-database}@127.0.0.1/shop_analytics
    depends_on:
      # It copies the tables that this service creates.
      orders: {condition: service_healthy}

# Remove all three or none, because their data belongs together.
volumes:
  broker:
  mariadb:
  redis:
