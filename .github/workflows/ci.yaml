# Runs the gate on every change. The release workflow calls it, too.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The Makefile installs its tools on Debian. Tests create network namespaces, and keep their stores in /dev/shm.
    container:
      image: rust:1-trixie
      options: --privileged --init --tmpfs /dev/shm:exec,size=6g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-go@v5
        with:
          go-version-file: txn/clients/go/go.mod
          cache: false
      - run: .ci/run

  # What a new user runs, without root.
  first-run:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: make demo CHECK=1
      - run: make replay
      - run: make test
      - run: cargo test

  # macOS is for development only: docs/operate/install.md#on-macos.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: brew install bash make nginx redis
      - run: rustup toolchain install
      - run: cargo check --locked --workspace --all-targets
      - run: ulimit -n 10240 && cargo test --locked --package mq-store --package mq-embedded
      - run: gmake demo CHECK=1
      - run: gmake replay
