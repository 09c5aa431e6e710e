"""Makes gRPC calls on an event loop of its own, and fails over between addresses."""

import asyncio
import contextvars
import hmac
import os
import ssl
import sys
import threading
import time
import uuid
from collections.abc import Coroutine, Mapping
from concurrent.futures import Future
from contextlib import closing, suppress
from importlib.resources import files
from itertools import cycle
from typing import Any, TypeVar

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessages
from grpclib.client import Channel, UnaryStreamMethod
from grpclib.const import Status
from grpclib.encoding.proto import ProtoCodec
from grpclib.exceptions import GRPCError

from ._broker import Broker, parse_addresses
from ._deadline import Deadline
from ._errors import BrokerRejectionError, BrokerUnreachableError, CheckbackError, SetupError

T = TypeVar("T")

_VERSION = "0.1.0"
_PACKAGE = "apache.rocketmq.v2"
_OK = 20000
_MESSAGE_NOT_FOUND = 40401
_TOO_MANY_REQUESTS = 42900
_FIRST_SERVER_ERROR = 50000
# This lets the largest response arrive on a slow link.
_DOWNLOAD_TIMEOUT_S = 300
# grpclib 0.4.9 fails its open calls at any GOAWAY frame, and nginx sends one after 1,000 requests or an hour.
# So a connection is replaced before that.
_MAX_CONNECTION_CALLS = 900
_MAX_CONNECTION_AGE_S = 600
_DESCRIPTORS = FileDescriptorSet.FromString((files("checkback") / "_rocketmq.binpb").read_bytes())
# A private pool avoids a conflict with the official client, which registers the same types in the default pool.
_MESSAGE_TYPES = GetMessages(_DESCRIPTORS.file, DescriptorPool())


class _Channel(Channel):
    def __init__(self, broker: Broker, host: str, port: int) -> None:
        super().__init__(host, port, ssl=broker.tls, codec=ProtoCodec())
        self.host = host
        self.port = port
        self.open_calls = 0
        self.total_calls = 0
        self.expires_at = time.monotonic() + _MAX_CONNECTION_AGE_S


class Transport:
    """One client of the broker, in one process. Its coroutines must run through `submit`."""

    def __init__(self, broker: Broker, group: str) -> None:
        _require_native_threads()
        self._broker = broker
        self._addresses = parse_addresses(broker.address)
        self.group = group
        self._next_addresses = cycle(self._addresses)
        self._channel: _Channel | None = None
        self._pid = os.getpid()
        self._client_id = f"checkback@{self._pid}@{uuid.uuid4().hex}"
        self.loop = asyncio.SelectorEventLoop()
        self._stopping = asyncio.Event()
        # A forked child never unwinds this thread's stack, so it never frees `self`, not even at its exit.
        # Finalizers would otherwise write to the parent's sockets, and remove them from the parent's epoll set.
        self._thread = threading.Thread(target=self._run, name="checkback-transport", daemon=True)
        self._thread.start()

    def is_running(self) -> bool:
        """Returns False after `close` has finished, and in a forked child."""
        return self._pid == os.getpid() and self._thread.is_alive()

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        # An empty context keeps the caller's trace out of long-lived tasks.
        return contextvars.Context().run(asyncio.run_coroutine_threadsafe, coroutine, self.loop)

    def close(self) -> None:
        """Cancels open calls, and disconnects."""
        if self.is_running():
            with suppress(RuntimeError):  # Another thread has just closed the loop.
                self.loop.call_soon_threadsafe(self._stopping.set)
            self._thread.join()

    async def call_as_group(self, method: str, **arguments: Any) -> list[Any]:
        return await self.call(method, group={"name": self.group}, **arguments)

    async def call(
        self, method: str, *, long_poll_s: float = 0, headers: Mapping[str, str | bytes] | None = None, **fields: Any
    ) -> list[Any]:
        """Sends a request with these fields at most once. Returns the responses, or raises CheckbackError.

        With `long_poll_s`, the first response may take that much longer, and the others have the time of a download.
        """
        request = _MESSAGE_TYPES[f"{_PACKAGE}.{method}Request"](**fields)
        response_type = _MESSAGE_TYPES[f"{_PACKAGE}.{method}Response"]
        request_timeout_s = self._broker.request_timeout_s
        timeout_s = _DOWNLOAD_TIMEOUT_S if long_poll_s else request_timeout_s
        failures = []
        error_type: type[CheckbackError] = BrokerUnreachableError
        for _ in self._addresses:
            channel = self._channel = self._choose_channel()
            # On the wire, a unary response is a stream of one message.
            stub = UnaryStreamMethod(channel, f"/{_PACKAGE}.MessagingService/{method}", type(request), response_type)
            metadata: dict[str, str | bytes] = {**self._headers(), **(headers or {})}
            may_have_left = False
            responses: list[Any] = []
            channel.open_calls += 1
            channel.total_calls += 1
            try:
                async with stub.open(timeout=timeout_s, metadata=metadata) as stream:
                    with Deadline(request_timeout_s):
                        await stream.send_request()
                    may_have_left = True
                    with Deadline(long_poll_s + request_timeout_s) as first_response:
                        await stream.send_message(request, end=True)
                        async for response in stream:
                            first_response.cancel()
                            responses.append(response)
            except Exception as error:
                failures.append(f"{channel.host}:{channel.port}: {error!r}")
                error_type = _error_type_of(error) or error_type
                # A timeout counts too, because it is the only sign of a host that has vanished.
                if self._channel is channel:
                    self._channel = None
                if responses:
                    # The broker may close its connection behind a rejection.
                    _require_accepted(method, responses[0])
                if may_have_left:
                    break
            else:
                # This broker may be cut off from its master, so the next call tries another one.
                if responses and responses[0].status.code >= _FIRST_SERVER_ERROR and self._channel is channel:
                    self._channel = None
                _require_success(method, responses, stream.initial_metadata or {})
                return responses
            finally:
                channel.open_calls -= 1
                if channel is not self._channel and channel.open_calls == 0:
                    channel.close()
        advice = "check the broker, its address (CHECKBACK_BROKER) and TLS"
        raise error_type(f"{method} failed ({'; '.join(failures)}): {advice}")

    def _choose_channel(self) -> _Channel:
        channel = self._channel
        if channel is None:
            return _Channel(self._broker, *next(self._next_addresses))
        if channel.total_calls < _MAX_CONNECTION_CALLS and time.monotonic() < channel.expires_at:
            return channel
        if channel.open_calls == 0:
            channel.close()
        return _Channel(self._broker, channel.host, channel.port)

    def _headers(self) -> dict[str, str]:
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {
            "x-mq-client-id": self._client_id,
            "x-mq-language": "PYTHON",
            "x-mq-client-version": _VERSION,
            "x-mq-date-time": now,
        }
        if user := self._broker.access_key:
            signature = hmac.digest(self._broker.secret_key.encode(), now.encode(), "sha1").hex().upper()
            headers["authorization"] = (
                f"MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}"
            )
        return headers

    def _run(self) -> None:
        with closing(self.loop):
            self.loop.run_until_complete(self._stopping.wait())
            self.loop.run_until_complete(self._disconnect())

    async def _disconnect(self) -> None:
        # grpclib can replace a cancellation with a connection's error, so one round may not end a task.
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=0.1)
        if self._channel:
            with suppress(CheckbackError):
                await self.call_as_group("NotifyClientTermination")
        if self._channel:
            self._channel.close()


def _require_native_threads() -> None:
    """In a green thread, the transport's event loop would count as running in all code of the process."""
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    if (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread")):
        raise SetupError("a consumer does not support gevent or eventlet: run it in a process without monkey patching")


def _error_type_of(error: Exception) -> type[CheckbackError] | None:
    """Returns None if the broker may be unreachable."""
    if isinstance(error, GRPCError):
        if error.status in (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED, Status.INVALID_ARGUMENT):
            return BrokerRejectionError
        # A load balancer without a broker responds with UNAVAILABLE, or closes the connection.
        return None if error.status == Status.UNAVAILABLE else CheckbackError
    return CheckbackError if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError) else None


def _require_accepted(method: str, response: Any) -> None:
    accepted = (_OK, _MESSAGE_NOT_FOUND) if method == "ReceiveMessage" else (_OK,)
    for part in [*getattr(response, "entries", ()), response]:
        if (code := part.status.code) not in accepted:
            is_rejection = code < _FIRST_SERVER_ERROR and code != _TOO_MANY_REQUESTS
            raise (BrokerRejectionError if is_rejection else CheckbackError)(f"{part.status.message} (status {code})")


def _require_success(method: str, responses: list[Any], headers: Mapping[str, object]) -> None:
    if not responses:
        raise CheckbackError("the broker sent no result")
    _require_accepted(method, responses[0])
    if "x-checkback-broker" not in headers:
        raise CheckbackError("the server is not a Checkback broker: Apache RocketMQ's proxy is not supported")
