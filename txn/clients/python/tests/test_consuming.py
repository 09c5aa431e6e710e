"""Order, outcomes and tags of a consumer, without a broker."""

import asyncio
import tempfile
import time
import unittest
import zlib
from contextlib import closing
from functools import partial

from sqlalchemy import create_engine

from checkback import BatchHandler, Inbox, Message, PermanentError, RetryAfter, SetupError
from checkback._at_least_once import NoInbox
from checkback._delivery import Delivery, repeated_and_successors, sort_by_shard
from checkback._dispatcher import Dispatcher
from checkback._outcomes import report_of
from checkback._sql import migration
from checkback._tags import expressions_by_topic, register_filters, unregister_filters
from checkback._worker import Worker


def deliveries_of(names, **fields):
    """The letter of a name such as `a1` is its order key. `-` stands for none."""
    return [Delivery(Message(name, "PAID", b"{}", **fields), name[0].strip("-") or None) for name in names.split()]


def names_of(deliveries):
    return " ".join(delivery.message.id for delivery in deliveries)


class DispatcherTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        engine = create_engine(f"sqlite:///{directory.name}/points.db")
        self.addCleanup(engine.dispose)
        with engine.begin() as connection:
            for statement in migration("sqlite", 1) + migration("sqlite", 2):
                connection.exec_driver_sql(statement)
        self.inbox = Inbox(engine.begin, "points")
        self.calls = []

    async def deliver(self, inbox, deliveries, function, size=1, tags="*"):
        def record(connection, messages):
            self.calls.append(" ".join(message.id for message in messages))
            function(connection, [message.id for message in messages])

        new_worker = partial(Worker, None, set())
        dispatcher = Dispatcher(inbox, BatchHandler(record, size), tags, new_worker)
        with closing(new_worker()) as worker:
            await dispatcher.deliver(deliveries, worker, asyncio.Event())
        return [delivery.outcome for delivery in deliveries]

    def fail_at_a2(self, _, names):
        if "a2" in names:
            raise ValueError("the partner is down")

    async def assert_only_its_key_waits(self, inbox):
        outcomes = await self.deliver(inbox, deliveries_of("a1 a2 b1 a3 -1"), self.fail_at_a2)
        self.assertEqual(outcomes, ["handled", "failed", "handled", "postponed", "handled"])
        self.assertEqual(self.calls, ["a1", "a2", "b1", "-1"])

    async def test_failed_handler_runs_once_and_stops_only_its_key(self):
        await self.assert_only_its_key_waits(self.inbox)

    async def test_handler_without_a_transaction_has_the_same_order(self):
        await self.assert_only_its_key_waits(NoInbox("points", 60, is_async=False))

    async def test_batch_is_split_until_a_message_fails_alone(self):
        outcomes = await self.deliver(self.inbox, deliveries_of("a1 a2 a3 b1"), self.fail_at_a2, size=4)
        self.assertEqual(outcomes, ["handled", "failed", "postponed", "handled"])
        self.assertEqual(self.calls, ["a1 a2 a3 b1", "a1 a2", "a1", "a2", "b1"])

    async def test_lost_connection_gets_a_second_call(self):
        def lose_connection_once(connection, _):
            if len(self.calls) == 1:
                connection.invalidate()
                raise ConnectionError

        with self.assertLogs("checkback"):
            self.assertEqual(await self.deliver(self.inbox, deliveries_of("a1"), lose_connection_once), ["handled"])

    async def test_timeout_gets_no_second_call(self):
        inbox = NoInbox("points", 0.01, is_async=False)
        self.assertEqual(await self.deliver(inbox, deliveries_of("a1"), lambda *_: time.sleep(0.02)), ["failed"])
        self.assertEqual(self.calls, ["a1"])

    async def test_message_with_another_tag_fails_without_its_handler(self):
        deliveries = deliveries_of("a1", tag="placed") + deliveries_of("a2 b1", tag="paid")
        outcomes = await self.deliver(self.inbox, deliveries, lambda *_: None, tags="paid || refunded")
        self.assertEqual((outcomes, self.calls), (["failed", "postponed", "handled"], ["b1"]))


class OrderTest(unittest.TestCase):
    def test_sorting_by_shard_swaps_no_messages_of_a_key(self):
        # The digit is the shard.
        for received, expected in [("-1 -0 a1 b0", "-0 b0 -1 a1"), ("a1 a0 b0 a1", "b0 a1 a0 a1")]:
            with self.subTest(received):
                result = sort_by_shard(deliveries_of(received), lambda delivery: int(delivery.message.id[1]))
                self.assertEqual(names_of(result), expected)

    def test_no_message_overtakes_a_repeated_one_of_its_key(self):
        deliveries = deliveries_of("a1") + deliveries_of("a2 -1", delivery_attempt=2) + deliveries_of("a3 b1 -2")
        self.assertEqual(names_of(repeated_and_successors(deliveries)), "a2 -1 a3")


class OutcomeTest(unittest.TestCase):
    def test_error_decides_the_report(self):
        wrapped = ValueError()
        wrapped.__cause__ = PermanentError("invalid")
        for error, ordered, invisible_s, expected in [
            (ValueError(), False, None, ("failed", 30, False)),
            (ValueError(), False, 30, (None, 30, False)),
            (ValueError(), True, None, (None, 1, True)),
            (RetryAfter(2.5), True, 5, ("later", 2.5, True)),
            (RetryAfter(-1), False, None, ("later", 0, True)),
            (RetryAfter(float("inf")), False, None, ("later", 43_200, True)),
            (PermanentError(), True, 5, ("permanent", 5, False)),
            (wrapped, False, None, ("permanent", 30, False)),
        ]:
            with self.subTest(error=error, ordered=ordered, invisible_s=invisible_s):
                self.assertEqual(report_of(error, ordered=ordered, invisible_s=invisible_s)[:3], expected)

    def test_idempotency_key_covers_topic_tag_keys_and_body(self):
        checksums = sorted(zlib.crc32(name).to_bytes(4, "big") for name in (b"PAID\ncard\nb", b"a"))
        expected = zlib.crc32(b"".join([b"{}", *checksums]))
        self.assertEqual(Message("01AB", "PAID", b"{}", "card", ("b", "a")).idempotency_key, f"01AB-{expected:08x}")


class TagsTest(unittest.TestCase):
    def test_topic_without_tags_gets_all_messages(self):
        self.assertEqual(expressions_by_topic({"A": " paid "}, ["A", "B"]), {"A": "paid", "B": "*"})
        self.assertRaisesRegex(ValueError, "no handler", expressions_by_topic, {"C": "paid"}, ["A"])
        self.assertRaises(TypeError, expressions_by_topic, ["paid"], ["A"])

    def test_process_has_one_filter_for_a_group_and_topic(self):
        def register(owner, group, tags):
            self.addCleanup(unregister_filters, owner)
            register_filters(owner, "127.0.0.1:1", group, {"PAID": tags})

        register("first", "points", "a || b")
        register("same tags", "points", "b||a")
        register("other group", "texts", "c")
        self.assertRaisesRegex(SetupError, "different tags", register, "other tags", "points", "c")
        unregister_filters("first")
        unregister_filters("same tags")
        register("other tags", "points", "c")
