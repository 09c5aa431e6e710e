# The demo with its pages: docker compose up, then open http://127.0.0.1:8080
#
# The pages give every visitor the operator's token, so the ports are published on loopback only. compose.shop.yaml runs the shop with
# a container for each service.
name: checkback-demo

services:
  demo:
    image: checkback/demo
    build: {context: .., dockerfile: docker/Dockerfile, target: demo}
    pull_policy: never
    # The fault switches kill processes, whose children need somebody to reap them.
    init: true
    stop_grace_period: 30s
    environment: {MQ_INSECURE: "true"}
    ports:
      - 127.0.0.1:8080:8080 # pages and shop
      - 127.0.0.1:9886:9886 # console, which only reads here
