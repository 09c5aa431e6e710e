"""Scenarios of push, simple and lite consumers."""

import contextlib
import itertools
import threading

from rocketmq import FilterExpression, LitePushConsumer
from rocketmq.grpc_protocol import Code, FilterType

from fixture import (
    INVISIBLE_SECONDS,
    USES_TLS,
    Listener,
    assert_equal,
    at_least,
    bodies,
    bodies_by,
    eventually,
    failure_of,
    poll,
    started,
    take,
    wait_for,
)


def push(on):
    producer = on.producer()
    received = on.push_consumer()
    sent = [f"{number:02}" for number in range(40)]
    for body in sent:
        producer.send(on.message(body))
    assert_equal(sorted(bodies(wait_for(received, 40))), sent)
    assert on.ask(f"consumers {on.name}"), "the consumer is not listed"


def filters(on):
    on.ask(f"topic {on.name} 1")
    producer = on.producer()
    for tag, amount in ["a1", "b7", "b2", "a9"]:
        message = on.message(tag + amount, tag=tag)
        message.add_property("amount", amount)
        producer.send(message)
    by_tag = on.simple_consumer(f"{on.name}-tag", FilterExpression("a"))
    assert_equal(bodies(take(by_tag, 2)), ["a1", "a9"])
    by_sql = on.simple_consumer(f"{on.name}-sql", FilterExpression("amount > 5", FilterType.SQL))
    assert_equal(bodies(take(by_sql, 2)), ["b7", "a9"])


def simple(on):
    consumer = on.simple_consumer()
    assert_equal(eventually(lambda: consumer.receive(1, INVISIBLE_SECONDS)), [])
    on.producer().send(on.message("twice"))
    [first] = eventually(lambda: at_least(consumer.receive(1, 1), 1))
    [second] = eventually(lambda: at_least(consumer.receive(1, INVISIBLE_SECONDS), 1))
    assert_equal(second.delivery_attempt, 2)
    assert_equal(failure_of(lambda: consumer.ack(first)).code, Code.INVALID_RECEIPT_HANDLE)
    consumer.change_invisible_duration(second, 60)
    consumer.change_invisible_duration(second, 120)
    consumer.ack(second)


def compressed(on):
    on.ask(f"topic {on.name} 1")
    on.producer().send(on.message("from-grpc"))
    assert_equal(on.ask(f"read {on.name} 1"), "from-grpc")
    expected = ["from-grpc"]
    for compression in ["none", "zlib", "lz4", "zstd"]:
        key = f"key-{compression}"
        on.ask(f"send {on.name} {compression} {key}")
        expected.append(key * 2000)
    assert_equal(bodies(take(on.simple_consumer(), 5)), expected)


def retry(on):
    on.ask(f"group {on.name} retries=2 backoff=1000")
    on.producer().send(on.message("bad"))
    received = on.push_consumer()
    assert_equal(on.ask(f"read %DLQ%{on.name} 1"), "bad")
    assert_equal([message.delivery_attempt for message in received], [1, 2, 3])


def retry_fifo(on):
    on.ask(f"group {on.name} fifo=true retries=2 backoff=1000")
    producer = on.producer()
    for body in ["bad", "next"]:
        producer.send(on.message(body, message_group="group"))
    # This client does not count its local retries in `delivery_attempt`.
    assert_equal(bodies(wait_for(on.push_consumer(), 4)), ["bad", "bad", "bad", "next"])
    assert_equal(on.ask(f"read %DLQ%{on.name} 1"), "bad")


def create_lite_group(on, model):
    on.ask(f"topic {on.name} 4 message.type=LITE")
    on.ask(f"group {on.name} fifo=true lite.bind.topic={on.name} lite.sub.model={model}")


def lite_consumer(on, *lite_topics):
    listener = Listener()
    consumer = started(LitePushConsumer(on.configuration(), on.name, on.name, listener, tls_enable=USES_TLS))
    for lite_topic in lite_topics:
        consumer.subscribe_lite(lite_topic)
    # `subscribe_lite` sends each letter as a name. This call sends the real names, which the client does every 30 s.
    consumer.subscribe_lite_all()
    return listener.received


def lite_subscribe(on):
    create_lite_group(on, "Shared")
    producer = on.producer()
    received = lite_consumer(on, "room", "hall")
    numbers = ["0", "1", "2", "3", "4", "5"]
    for number, lite_topic in itertools.product(numbers, ["cellar", "room", "hall"]):
        producer.send(on.message(number, lite_topic=lite_topic))
    assert_equal(bodies_by("lite_topic", wait_for(received, 12)), {"room": numbers, "hall": numbers})


def lite_exclusive(on):
    create_lite_group(on, "Exclusive")
    producer = on.producer()
    # Only `subscribe_lite` takes a lite topic over, so this client can do it only with a name of one letter.
    earlier = lite_consumer(on, "r")
    producer.send(on.message("first", lite_topic="r"))
    wait_for(earlier, 1)
    later = lite_consumer(on, "r")
    producer.send(on.message("second", lite_topic="r"))
    wait_for_bodies(later, ["second"])
    assert_equal(bodies(earlier), ["first"])


def wait_for_bodies(received, expected):
    eventually(lambda: assert_equal(set(expected) - set(bodies(received)), set()))


def restart_under_load(on):
    on.address = on.ask("broker")
    producer = on.producer()
    consumer = on.simple_consumer()
    acknowledged = []
    received = []
    finished = threading.Event()

    def send(number):
        producer.send(on.message(str(number)))
        acknowledged.append(str(number))

    def repeat(step):
        numbers = itertools.count()
        while not finished.wait(0.02):
            # Calls fail while the broker is down.
            with contextlib.suppress(Exception):
                step(next(numbers))

    for step in [send, lambda _: poll(consumer, received)]:
        threading.Thread(target=repeat, args=(step,)).start()
    try:
        wait_for(received, 20)
        on.ask("restart kill")
        wait_for_bodies(received, wait_for(acknowledged, len(acknowledged) + 20))
    finally:
        finished.set()


SCENARIOS = {
    "consume-push": push,
    "consume-filter": filters,
    "consume-simple": simple,
    "consume-compressed": compressed,
    "consume-retry": retry,
    "consume-retry-fifo": retry_fifo,
    "lite-subscribe": lite_subscribe,
    "lite-exclusive": lite_exclusive,
    "restart-under-load": restart_under_load,
}
