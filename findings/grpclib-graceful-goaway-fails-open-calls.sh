#!/usr/bin/env bash
# grpclib 0.4.9 fails its open calls when a server announces a graceful shutdown.
#
# HTTP/2 lets the streams that a server has accepted finish after a GOAWAY without an error, and grpcio's client waits for them.
# grpclib closes the connection at once, so a caller cannot tell whether its message was stored. nginx sends such a frame after
# 1,000 requests or one hour on a connection.
#
# Seen on 2026-12-30:
#   grpcio b'stored'
#   grpclib StreamTerminatedError
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check grpclib==0.4.9 h2==4.4.1 grpcio==1.86.1 protobuf==6.33.0

cat >finding.py <<'PYTHON'
import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from google.protobuf.wrappers_pb2 import BytesValue
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.exceptions import StreamTerminatedError


def serve():
    """Starts a server that begins a graceful shutdown during its first call."""

    def send(request, context):
        server.stop(grace=30)
        time.sleep(1)
        return BytesValue(value=b"stored").SerializeToString()

    handler = grpc.method_handlers_generic_handler("Queue", {"Send": grpc.unary_unary_rpc_method_handler(send)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    return port


async def call_with_grpclib(port):
    async with Channel("127.0.0.1", port) as channel:
        try:
            return (await UnaryUnaryMethod(channel, "/Queue/Send", BytesValue, BytesValue)(BytesValue())).value
        except StreamTerminatedError as error:
            return type(error).__name__


with grpc.insecure_channel(f"127.0.0.1:{serve()}", [("grpc.enable_http_proxy", 0)]) as channel:
    print("grpcio", BytesValue.FromString(channel.unary_unary("/Queue/Send")(b"")).value)
print("grpclib", asyncio.run(call_with_grpclib(serve())))
PYTHON
seen=$(timeout 60 venv/bin/python finding.py)
echo "$seen"
[ "$seen" = "grpcio b'stored'
grpclib StreamTerminatedError" ] || { echo "the behaviour changed" >&2; exit 1; }
