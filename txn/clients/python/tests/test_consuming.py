"""Order, outcomes and tags of a consumer, and its calls that hang."""

import asyncio
import concurrent.futures
import threading
import time
import unittest
import zlib
from unittest.mock import patch

from fake_broker import ConsumerTestCase, eventually

from checkback import (
    AsyncAtLeastOnceConsumer,
    AtLeastOnceConsumer,
    BatchHandler,
    Consumer,
    Inbox,
    Message,
    PermanentError,
    RetryAfter,
    SetupError,
)
from checkback._outcomes import report_of
from checkback._tags import expressions_by_topic, register_filters, unregister_filters


class DispatcherTest(ConsumerTestCase):
    def setUp(self):
        super().setUp()
        self.inbox = Inbox(self.create_engine().begin, "points")
        self.calls = []

    def deliver(self, names, function=lambda *_: None, size=1, inbox=None, **options):
        """Returns what the broker hears of each message. They all come in one receive."""

        def record(connection, messages):
            self.calls.append(" ".join(message.id for message in messages))
            function(connection, [message.id for message in messages])

        self.broker.send(names)
        with Consumer(inbox or self.inbox, {"PAID": BatchHandler(record, size)}, **self.options, **options):
            return self.broker.reports_of(names)

    def fail_at_a2(self, _, names):
        if "a2" in names:
            raise ValueError("the partner is down")

    def test_failed_handler_runs_once_and_stops_only_its_key(self):
        self.assertEqual(self.deliver("a1 a2 b1 a3 -1", self.fail_at_a2), "acked failed acked returned acked")
        self.assertEqual(sorted(self.calls), ["-1", "a1", "a2", "b1"])

    def test_handler_without_a_transaction_stops_only_its_key(self):
        self.broker.send("a1 a2 b1 a3")
        with AtLeastOnceConsumer("texts", {"PAID": lambda it: self.fail_at_a2(None, [it.id])}, **self.options):
            self.assertEqual(self.broker.reports_of("a1 a2 b1 a3"), "acked failed acked returned")

    def test_batch_is_split_until_a_message_fails_alone(self):
        self.assertEqual(self.deliver("a1 a2 a3 b1", self.fail_at_a2, size=4), "acked failed returned acked")
        self.assertEqual([call for call in self.calls if "a" in call], ["a1 a2 a3 b1", "a1 a2", "a1", "a2"])

    def test_batch_has_the_messages_of_one_shard(self):
        begins = {"0": self.create_engine().begin, "1": self.create_engine().begin}
        self.deliver("a0 b1 c0 d1", size=4, inbox=Inbox(begins, "points", shard=lambda message: message.id[1]))
        self.assertEqual(self.calls, ["a0 c0", "b1 d1"])

    def test_message_without_a_shard_fails_alone(self):
        inbox = Inbox({"0": self.create_engine().begin}, "points", shard=lambda message: message.id[1])
        self.assertEqual(self.deliver("a1 b0 c1", size=4, inbox=inbox), "failed acked failed")

    def test_lost_connection_gets_a_second_call(self):
        def lose_connection_once(connection, _):
            if len(self.calls) == 1:
                connection.invalidate()
                raise ConnectionError

        self.assertEqual(self.deliver("a1", lose_connection_once), "acked")

    def test_timeout_gets_no_second_call(self):
        inbox = Inbox(self.create_engine().begin, "points", timeout_s=0.01)
        self.assertEqual((self.deliver("a1", lambda *_: time.sleep(0.02), inbox=inbox), self.calls), ("failed", ["a1"]))

    def test_message_with_another_tag_fails_without_its_handler(self):
        self.assertEqual((self.deliver("a1", tags="refunded"), self.calls), ("failed", []))

    def test_outage_returns_a_message_without_using_an_attempt(self):
        inbox = Inbox(self.create_engine(migrations=()).begin, "points")
        self.assertEqual(self.deliver("a1", inbox=inbox), "returned")


class WorkerTest(ConsumerTestCase):
    ERRORS = {"-1": SystemExit, "-2": asyncio.CancelledError, "-3": concurrent.futures.CancelledError}

    def raise_planned_error(self, message):
        if message.id in self.ERRORS:
            raise self.ERRORS[message.id]

    def reports_in_a_thread(self, names, handler, **options):
        self.broker.send(names)
        with AtLeastOnceConsumer("texts", {"PAID": handler}, **self.options, **options):
            return self.broker.reports_of(names)

    def reports_on_a_loop(self, names, handler, **options):
        async def consume():
            async with AsyncAtLeastOnceConsumer("texts", {"PAID": handler}, **self.options, **options):
                return await asyncio.to_thread(self.broker.reports_of, names)

        self.broker.send(names)
        return asyncio.run(consume())

    def test_no_exception_of_a_handler_ends_its_thread(self):
        self.assertEqual(self.reports_in_a_thread("-1 -2 -3 -4", self.raise_planned_error), "failed " * 3 + "acked")

    def test_no_exception_of_an_async_handler_ends_its_worker(self):
        async def handler(message):
            self.raise_planned_error(message)

        self.assertEqual(self.reports_on_a_loop("-1 -2 -3 -4", handler), "failed " * 3 + "acked")

    @patch("checkback._database._STEP_TIMEOUT_S", 0.1)
    def test_thread_that_hangs_is_replaced(self):
        ended = threading.Event()
        self.addCleanup(ended.set)
        self.broker.send("-1")
        handlers = {"PAID": lambda message: message.id == "-1" and ended.wait()}
        with AtLeastOnceConsumer("texts", handlers, timeout_s=0.2, **self.options):
            self.assertEqual(self.broker.reports_of("-1"), "failed")
            self.broker.send("-2")
            self.assertEqual(self.broker.reports_of("-2"), "acked")

    @patch("checkback._database._STEP_TIMEOUT_S", 0.1)
    def test_task_that_ignores_its_timeout_is_abandoned(self):
        async def handler(_):
            # This outlasts the first cancellation, which is the one of the timeout.
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.Event().wait()

        self.assertEqual(self.reports_on_a_loop("-1", handler, timeout_s=0.1), "failed")

    def test_close_returns_the_message_of_a_handler_that_outlasts_it(self):
        began, ended = threading.Event(), threading.Event()
        self.addCleanup(ended.set)
        self.broker.send("-1")
        consumer = AtLeastOnceConsumer("texts", {"PAID": lambda _: began.set() or ended.wait()}, **self.options)
        eventually(began.is_set)
        consumer.close(timeout_s=0)
        self.assertEqual(self.broker.reports_of("-1"), "returned")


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
