"""Producers: each way to send, and a consumer that pulls by itself."""

import threading
import time

from rocketmq.client import PullConsumer, SendStatus

from fixture import becomes, is_ok, same


def sync(fixture):
    producer, bodies = fixture.producer(), numbered("sync", 10)
    for body in bodies:
        is_ok(producer.send_sync(fixture.message(body)))
    arrive(fixture, bodies)


def asynchronous(fixture):
    producer, bodies = fixture.producer(), numbered("async", 10)
    results, failures = [], []
    for body in bodies:
        producer.send_async(fixture.message(body), results.append, failures.append)
    becomes("answers", len(bodies), lambda: len(results) + len(failures))
    assert not failures, failures
    arrive(fixture, bodies)


def oneway(fixture):
    producer, bodies = fixture.producer(), numbered("oneway", 10)
    for body in bodies:
        producer.send_oneway(fixture.message(body))
    arrive(fixture, bodies)


def batch(fixture):
    bodies = numbered("batch", 30)
    result = fixture.producer().send_batch([fixture.message(body) for body in bodies])
    # This client gives a batch no message id.
    same("send status", SendStatus.OK, result.status)
    arrive(fixture, bodies)


def delayed(fixture):
    producer = fixture.producer()
    is_ok(producer.send_sync(fixture.message("now")))
    seen = fixture.reads()
    becomes("messages", ["now"], lambda: seen)
    later = fixture.message("later")
    later.set_delay_time_level(2)
    sent = time.monotonic()
    is_ok(producer.send_sync(later))
    becomes("messages", ["now", "later"], lambda: seen)
    waited = time.monotonic() - sent
    assert waited > 1.9, f"delivered {waited:.1f} s after it was sent, with a delay of 2 s"


def pull(fixture):
    producer, bodies = fixture.producer(), numbered("pull", 20)
    for body in bodies:
        is_ok(producer.send_sync(fixture.message(body)))
    consumer = fixture.started(PullConsumer(f"{fixture.own}_puller"))
    seen = []

    def all_seen():
        seen.extend(message.body.decode() for message in consumer.pull(fixture.topic))
        return sorted(seen)

    becomes("messages", bodies, all_seen)


def arrive(fixture, bodies):
    seen = fixture.reads()
    becomes("messages", bodies, lambda: sorted(seen))


def numbered(prefix, count):
    return [f"{prefix}-{number:02}" for number in range(count)]


SCENARIOS = {
    "send-sync": sync,
    "send-async": asynchronous,
    "send-oneway": oneway,
    "send-batch": batch,
    "send-delayed": delayed,
    "pull": pull,
}
