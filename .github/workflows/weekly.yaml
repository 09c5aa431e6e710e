# Runs the slower tests and the audit, whose results can change without a commit.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The packages of Patroni are pinned for the Python of Debian 12.
    # Tests create network namespaces, and keep their stores in /dev/shm.
    container:
      image: rust:1-bookworm
      options: --privileged --init --tmpfs /dev/shm:exec,size=6g
    env:
      # The container's own overlay file system cannot carry another one.
      STORAGE_DRIVER: vfs
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `make test-releases` takes each release from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/setup-go@v5
        with:
          go-version-file: txn/clients/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make test-all

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: make audit
