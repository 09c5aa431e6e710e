# `docker compose up` starts the demo at http://127.0.0.1:8080. docs/operate/containers.md describes the other compose files.
name: checkback-demo

include:
  - docker/compose.yaml
