"""Helpers of a scenario: requests to the driver, clients with default settings, and waiting."""

import os
import sys
import threading
import time
from concurrent.futures import Future

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    SimpleConsumer,
)

# The time limit of a failing scenario.
TIMEOUT_SECONDS = 90
# Enough for an ack on a busy machine. A message whose response was lost comes again well before the timeout.
INVISIBLE_SECONDS = 30
USES_TLS = "MQ_CA_FILE" in os.environ

open_requests = {}
output_lock = threading.Lock()


def print_line(line):
    with output_lock:
        print(line, flush=True)


def read_responses():
    for line in sys.stdin:
        name, _, response = line.rstrip("\n").partition(" ")
        open_requests.pop(name).set_result(response)
    # The driver has gone.
    os._exit(1)


class Listener(MessageListener):
    """Keeps the messages that it is given, and fails on the body "bad"."""

    def __init__(self):
        self.received = []

    def consume(self, message):
        self.received.append(message)
        return ConsumeResult.FAILURE if message.body == b"bad" else ConsumeResult.SUCCESS


class Fixture:
    """The name is also that of the scenario's topic and group."""

    def __init__(self, address, name):
        self.address = address
        self.name = name

    def ask(self, request):
        response = open_requests[self.name] = Future()
        print_line(f"ASK {self.name} {request}")
        status, _, text = response.result().partition(" ")
        assert status == "OK", f"{request}: {text}"
        return text

    def configuration(self):
        credentials = Credentials(os.environ.get("MQ_ACCESS_KEY", ""), os.environ.get("MQ_SECRET_KEY", ""))
        return ClientConfiguration(self.address, credentials)

    def message(self, body, **fields):
        message = Message()
        message.topic = self.name
        message.body = body.encode()
        for field, value in fields.items():
            setattr(message, field, value)
        return message

    def producer(self, checker=None):
        return started(Producer(self.configuration(), [self.name], checker, tls_enable=USES_TLS))

    def simple_consumer(self, group=None, expression=FilterExpression()):
        return started(SimpleConsumer(self.configuration(), group or self.name, {self.name: expression}, tls_enable=USES_TLS))

    def push_consumer(self):
        """Starts a push consumer, and returns the list of what it is given."""
        listener = Listener()
        started(PushConsumer(self.configuration(), self.name, listener, {self.name: FilterExpression()}, tls_enable=USES_TLS))
        return listener.received


# Clients end with the process. This list keeps them from the garbage collector.
clients = []


def started(client):
    client.startup()
    clients.append(client)
    return client


def poll(consumer, received):
    """Receives once, and acknowledges what came."""
    for message in consumer.receive(32, INVISIBLE_SECONDS):
        received.append(message)
        consumer.ack(message)


def take(consumer, count):
    """Receives and acknowledges until at least `count` messages have come."""
    received = []

    def attempt():
        poll(consumer, received)
        return at_least(received, count)

    return eventually(attempt)


def at_least(items, count):
    assert len(items) >= count, f"{len(items)} of {count} messages"
    return list(items)


def wait_for(items, count):
    return eventually(lambda: at_least(items, count))


def eventually(attempt):
    """Repeats `attempt` until it raises nothing, and returns its result."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return attempt()
        except Exception:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def bodies(messages):
    return [message.body.decode() for message in messages]


def bodies_by(field, messages):
    groups = {}
    for message in messages:
        groups.setdefault(getattr(message, field), []).append(message.body.decode())
    return groups


def failure_of(call):
    try:
        call()
    except Exception as failure:
        return failure
    raise AssertionError("the call succeeded")


def assert_equal(actual, expected):
    assert actual == expected, f"expected {expected!r:.300}, got {actual!r:.300}"
