"""Helpers of a scenario: its own names, clients that are stopped at its end, and waiting."""

import os
import time

from rocketmq.client import Message, Producer, PushConsumer, RecvMessage, SendStatus
from rocketmq.ffi import _CConsumeStatus

# The time limit of a failing test.
TIMEOUT_SECONDS = 120
SEND_TIMEOUT_MILLIS = 20_000
# The client requires a channel with its credentials. A broker only checks that it is signed.
CHANNEL = "LOCAL"


class Absent(Exception):
    """The client does not support this."""


class Fixture:
    def __init__(self, name_server, name):
        self.name_server = name_server
        self.own = f"cpp_{name.replace('-', '_')}_{time.time_ns():x}"
        self.topic = self.own
        self.clients = []

    def close(self):
        for client in reversed(self.clients):
            client.shutdown()

    def started(self, client):
        client.set_namesrv_addr(self.name_server)
        if "MQ_ACCESS_KEY" in os.environ:
            client.set_session_credentials(os.environ["MQ_ACCESS_KEY"], os.environ["MQ_SECRET_KEY"], CHANNEL)
        client.start()
        self.clients.append(client)
        return client

    def producer(self):
        return self.started(Producer(f"{self.own}_producer_{len(self.clients)}", timeout=SEND_TIMEOUT_MILLIS))

    def message(self, body, tag="tag"):
        message = Message(self.topic)
        message.set_keys(f"key-{body}")
        message.set_tags(tag)
        message.set_body(body)
        return message

    def consumes(self, handle, tags="*", orderly=False):
        """Starts a group with one member. The message is delivered again if `handle` returns false."""

        def status(_, message):
            done = handle(RecvMessage(message)) is not False
            return (_CConsumeStatus.CONSUME_SUCCESS if done else _CConsumeStatus.RECONSUME_LATER).value

        consumer = PushConsumer(f"{self.own}_consumer_{len(self.clients)}", orderly=orderly)
        consumer.subscribe(self.topic, handle, tags)
        # The callback of `subscribe` can only fail by an exception, and ctypes gives the client no defined status then.
        consumer._register_callback(status)
        self.started(consumer)

    def reads(self, tags="*"):
        """The bodies that a new group receives from the topic, in order of arrival."""
        bodies = []
        self.consumes(lambda message: bodies.append(message.body.decode()), tags)
        return bodies


def is_ok(result):
    same("send status", SendStatus.OK, result.status)
    assert result.msg_id, f"no message id in {result}"


def same(what, expected, actual):
    assert expected == actual, f"{what}: expected {expected}, got {actual}"


def becomes(what, expected, actual):
    """Waits until `actual()` is the expected value."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while actual() != expected and time.monotonic() < deadline:
        time.sleep(0.02)
    same(what, expected, actual())
