#!/usr/bin/env bash
# rocketmq-python-client 5.1.2: `import rocketmq` closes the log handlers that the application already has.
#
# One would expect an import to leave the application's logging alone. The client calls logging.config.dictConfig, which closes
# every existing handler. A FileHandler in mode "w" and a MemoryHandler then drop all records without an error. A FileHandler in
# mode "a" opens its file again.
#
# Seen on 2026-12-28, with Python 3.11:
#   append.log has: before after
#   write.log has: before
#   buffered.log has: before
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

cat >finding.py <<'PYTHON'
import logging.handlers

logging.root.addHandler(logging.FileHandler("append.log", "a"))
logging.root.addHandler(logging.FileHandler("write.log", "w"))
logging.root.addHandler(logging.handlers.MemoryHandler(1, target=logging.FileHandler("buffered.log", "a")))
logging.warning("before")
import rocketmq
logging.warning("after")
for name in ("append.log", "write.log", "buffered.log"):
    print(name, "has:", *open(name).read().split())
PYTHON

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile rocketmq-python-client==5.1.2
# The client writes its own log below HOME.
HOME=$directory venv/bin/python finding.py | tee seen
grep -q '^write.log has: before$' seen || {
    echo "the behaviour changed" >&2
    exit 1
}
