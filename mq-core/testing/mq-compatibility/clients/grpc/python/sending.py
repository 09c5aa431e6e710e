"""Scenarios for each kind of message."""

import math
import time

from fixture import assert_equal, bodies, bodies_by, failure_of, take, wait_for


def normal(on):
    message = on.message("hello", tag="paid")
    # Each assignment adds a key.
    message.keys = "a"
    message.keys = "b"
    message.add_property("colour", "blue")
    receipt = on.producer().send(message)
    [received] = take(on.simple_consumer(), 1)
    assert_equal((received.body, received.tag, received.keys), (b"hello", "paid", {"a", "b"}))
    assert_equal(received.properties.get("colour"), "blue")
    assert_equal(received.message_id, receipt.message_id)


def wrong_type(on):
    on.ask(f"topic {on.name} 4 message.type=FIFO")
    failure = failure_of(lambda: on.producer().send(on.message("normal")))
    assert "message type not match" in str(failure), failure


def fifo(on):
    on.ask(f"topic {on.name} 4 message.type=FIFO")
    on.ask(f"group {on.name} fifo=true")
    producer = on.producer()
    received = on.push_consumer()
    sent = [on.message(str(number), message_group=f"group-{number % 10}") for number in range(50)]
    for message in sent:
        producer.send(message)
    assert_equal(bodies_by("message_group", wait_for(received, 50)), bodies_by("message_group", sent))


def delay(on):
    producer = on.producer()
    consumer = on.simple_consumer()
    due = math.ceil(time.time()) + 3
    producer.send(on.message("due", delivery_timestamp=due))
    take(consumer, 1)
    assert time.time() >= due, f"the message came {due - time.time():.3f} s early"


def recall(on):
    producer = on.producer()
    due = math.ceil(time.time()) + 15
    receipt = producer.send(on.message("recalled", delivery_timestamp=due))
    producer.recall_message(on.name, receipt.recall_handle)
    producer.send(on.message("later", delivery_timestamp=due + 2))
    assert_equal(bodies(take(on.simple_consumer(), 1)), ["later"])


def priority(on):
    on.ask(f"topic {on.name} 8 message.type=PRIORITY")
    producer = on.producer()
    for number in [1, 7, 0, 4]:
        producer.send(on.message(str(number), priority=number))
    assert_equal(bodies(take(on.simple_consumer(), 4)), ["7", "4", "1", "0"])


def large(on):
    body = "x" * (4 << 20)
    on.producer().send(on.message(body))
    assert_equal(bodies(take(on.simple_consumer(), 1)), [body])


def message_groups(on):
    """Only sends. The test compares the queues with those of Java's messages."""
    producer = on.producer()
    for number in range(16):
        producer.send(on.message(f"order{number}", message_group=f"order{number}"))


SCENARIOS = {
    "send-normal": normal,
    "send-wrong-type": wrong_type,
    "send-fifo": fifo,
    "send-delay": delay,
    "send-recall": recall,
    "send-priority": priority,
    "send-large": large,
}
