"""Push consumers: filters, order and retry."""

from collections import defaultdict

from fixture import becomes, is_ok


def tags(fixture):
    producer = fixture.producer()
    for tag in ["red", "green", "blue"]:
        is_ok(producer.send_sync(fixture.message(tag, tag)))
    seen = fixture.reads("red || green")
    becomes("messages", ["green", "red"], lambda: sorted(seen))


def orderly(fixture):
    producer, keys, each = fixture.producer(), 4, 10
    for number in range(each):
        for key in range(keys):
            is_ok(producer.send_orderly(fixture.message(f"{key}:{number}"), key))
    order = defaultdict(list)

    def handle(message):
        key, number = message.body.decode().split(":")
        order[int(key)].append(int(number))

    fixture.consumes(handle, orderly=True)
    becomes("numbers of each key", {key: list(range(each)) for key in range(keys)}, lambda: dict(order))


def retry(fixture):
    is_ok(fixture.producer().send_sync(fixture.message("poison")))
    attempts = []

    def handle(message):
        attempts.append((message.topic, message.body.decode(), message.reconsume_times))
        return len(attempts) == 3

    fixture.consumes(handle)
    becomes("attempts", [(fixture.topic, "poison", times) for times in range(3)], lambda: attempts)


SCENARIOS = {
    "consume-tags": tags,
    "consume-orderly": orderly,
    "consume-retry": retry,
}
