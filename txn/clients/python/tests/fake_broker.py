"""A gRPC server on a loopback port that delivers what a test sends, and records the consumer's reports."""

import asyncio
import logging
import socket
import tempfile
import threading
import time
import unittest
from collections import defaultdict
from functools import partial

from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.server import Server
from sqlalchemy import create_engine

from checkback import Broker
from checkback._sql import migration
from checkback._transport import _MESSAGE_TYPES, _PACKAGE

OK = 20000
# In place of a status, this stands for a load balancer that reaches no broker.
UNREACHABLE = None
METHODS = ("QueryRoute", "Heartbeat", "ReceiveMessage", "AckMessage", "ChangeInvisibleDuration")


def eventually(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "the condition has not become true"
        time.sleep(0.005)


class FakeBroker:
    def __init__(self):
        # The status of each topic's receives, and their number.
        self.statuses = defaultdict(lambda: OK)
        self.receives = defaultdict(int)
        self.first_response_delay_s = 0
        self.download_s = 0
        self._messages = []
        self._reports = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{listener.getsockname()[1]}"
        asyncio.run_coroutine_threadsafe(self._start(listener), self._loop).result()

    def send(self, names, properties=None):
        """The next receive gets all these messages. The letter of a name such as `a1` is its order key, or `-`."""
        systems = [{"message_id": name, "message_group": name[0].strip("-")} for name in names.split()]
        self._messages += [{"system_properties": it, "user_properties": properties, "body": b"{}"} for it in systems]

    def reports_of(self, names):
        eventually(lambda: self._reports.keys() >= set(names.split()))
        return " ".join(self._reports[name] for name in names.split())

    def close(self):
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def __mapping__(self):
        return {f"/{_PACKAGE}.MessagingService/{method}": self._handler_of(method) for method in METHODS}

    async def _start(self, listener):
        self._server = Server([self])
        await self._server.start(sock=listener)

    async def _stop(self):
        self._server.close()
        await self._server.wait_closed()

    def _handler_of(self, method):
        types = [_MESSAGE_TYPES[f"{_PACKAGE}.{method}{kind}"] for kind in ("Request", "Response")]
        return Handler(partial(self._serve, method, types[1]), Cardinality.UNARY_STREAM, *types)

    async def _serve(self, method, response, stream):
        request = await stream.recv_message()
        await stream.send_initial_metadata(metadata={"x-checkback-broker": "fake"})
        if method == "ReceiveMessage":
            return await self._deliver(request.message_queue.topic.name, response, stream)
        if method == "AckMessage":
            self._reports.update({entry.message_id: "acked" for entry in request.entries})
        if method == "ChangeInvisibleDuration":
            default = "returned" if request.suspend else "renewed"
            self._reports[request.message_id] = stream.metadata.get("x-checkback-outcome", default)
        await stream.send_message(response(status={"code": OK}))

    async def _deliver(self, topic, response, stream):
        status = self.statuses[topic]
        self.receives[topic] += 1
        if status is UNREACHABLE:
            raise GRPCError(Status.UNAVAILABLE)
        await asyncio.sleep(self.first_response_delay_s if self._messages else 0.02)
        messages, self._messages = self._messages, []
        await stream.send_message(response(status={"code": status}))
        for message in messages:
            await asyncio.sleep(self.download_s)
            await stream.send_message(response(message=message))


class ConsumerTestCase(unittest.TestCase):
    def setUp(self):
        self.broker = FakeBroker()
        self.addCleanup(self.broker.close)
        self.options = {"broker": Broker(self.broker.address), "concurrency": 1}
        # Without a handler, the planned failures would be printed.
        handler = logging.NullHandler()
        logging.getLogger("checkback").addHandler(handler)
        self.addCleanup(logging.getLogger("checkback").removeHandler, handler)

    def create_engine(self, migrations=(1, 2)):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        engine = create_engine(f"sqlite:///{directory.name}/points.db")
        self.addCleanup(engine.dispose)
        with engine.begin() as connection:
            for statement in (statement for version in migrations for statement in migration("sqlite", version)):
                connection.exec_driver_sql(statement)
        return engine
