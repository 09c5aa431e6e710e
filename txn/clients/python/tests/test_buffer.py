"""The buffer's rules, with a clock that the tests move."""

import unittest
from types import SimpleNamespace
from unittest.mock import Mock

from checkback import BatchHandler, Message
from checkback._buffer import (
    BUSY_RUN_COMMITS,
    CONFIRM_INTERVAL_S,
    MAX_HELD,
    MAX_PREFETCH,
    MAX_QUEUE_TIME_S,
    Buffer,
    Wait,
)
from checkback._database import Commit
from checkback._run import Batch, Confirmation, Task, Topic, new_runs

WORKERS = 4
PAID, SHIPPED, BATCHED = (
    Topic(name, "*", None, BatchHandler(print, size), None) for name, size in [("PAID", 1), ("SHIPPED", 1), ("BULK", 3)]
)


def tasks_of(names, topic=PAID):
    """The letter of a name such as `a1` is its order key, or `-`. The digit is also its queue."""
    messages = [Message(name, topic.name, b"{}", order_key=name[0].strip("-") or None) for name in names.split()]
    return [Task(topic, it, SimpleNamespace(queue_id=int(it.id[1])), 0, topic.handler.size) for it in messages]


def names_of(tasks):
    return " ".join(task.message.id for task in tasks)


class BufferTestCase(unittest.TestCase):
    def setUp(self):
        self.now = 100
        self.buffer = Buffer(WORKERS, [PAID, SHIPPED, BATCHED], clock=lambda: self.now)

    def add(self, names, topic=PAID):
        self.buffer.add(new_runs(tasks_of(names, topic), ordered=False))

    def take(self):
        return self.buffer.take(Mock())

    def room(self, topic=PAID):
        return self.buffer.room(topic, Mock())

    def handle(self, count, duration_s=0.001):
        self.add("-1")
        self.buffer.release(self.take(), count, duration_s)


class RunTest(unittest.TestCase):
    def runs_of(self, names, ordered):
        return [names_of(run.tasks) for run in new_runs(tasks_of(names), ordered=ordered)]

    def test_only_messages_with_the_same_key_share_a_run(self):
        self.assertEqual(self.runs_of("a1 -1 b1 a2 -2", ordered=False), ["a1 a2", "-1", "b1", "-2"])

    def test_ordered_consumer_has_a_run_for_each_queue(self):
        self.assertEqual(self.runs_of("a0 -1 b0 c1", ordered=True), ["a0 b0", "-1 c1"])


class RoomTest(BufferTestCase):
    def test_idle_consumer_receives_a_batch_for_each_worker(self):
        self.assertEqual((self.room(PAID), self.room(BATCHED)), (WORKERS, WORKERS * 3))

    def test_room_counts_only_the_workers_and_the_queue_of_its_topic(self):
        self.add("-1 -2")
        self.take()
        self.assertEqual((self.room(PAID), self.room(SHIPPED)), (WORKERS - 2, WORKERS))

    def test_quick_transactions_let_only_their_topic_receive_ahead(self):
        self.handle(20)
        self.assertEqual((self.room(PAID), self.room(SHIPPED)), (WORKERS + 20, WORKERS))

    def test_slow_transactions_let_nothing_be_received_ahead(self):
        self.handle(20, duration_s=0.2)
        self.assertEqual(self.room(), WORKERS)

    def test_handled_messages_fade_from_the_room(self):
        self.handle(20)
        self.now += 1
        self.assertEqual(self.room(), WORKERS)

    def test_prefetch_has_a_limit(self):
        self.handle(10 * MAX_PREFETCH)
        self.assertEqual(self.room(), WORKERS + MAX_PREFETCH)

    def test_receiver_waits_until_the_room_is_as_large_as_the_queue(self):
        self.add("-1 -2 -3")
        wake = Mock()
        self.assertEqual(self.buffer.room(PAID, wake), 0)
        self.buffer.release(self.take(), 1, duration_s=1)
        wake.assert_called_once()

    def test_unreported_messages_stop_all_receives_until_they_are_reported(self):
        self.add("-1 " * (MAX_HELD + WORKERS * 3))
        wake = Mock()
        self.assertEqual(self.buffer.room(SHIPPED, wake), 0)
        self.buffer.forget(self.buffer.held()[:1])
        wake.assert_called_once()


class QueueTest(BufferTestCase):
    def test_batch_has_one_topic_and_keeps_the_order_of_the_rest(self):
        self.add("-1", BATCHED)
        self.add("-2 -3")
        self.add("-4 -5 -6", BATCHED)
        self.assertEqual([names_of(self.take().tasks) for _ in range(4)], ["-1 -4 -5", "-2", "-3", "-6"])

    def test_rest_of_a_run_waits_outside_the_queue(self):
        self.add("a1 a2")
        self.take()
        self.assertEqual(self.take(), Wait(None))

    def test_resumed_run_comes_first(self):
        self.add("-1 -2")
        self.buffer.resume(self.take().runs)
        self.assertEqual(names_of(self.take().tasks), "-1")

    def test_only_runs_that_have_waited_too_long_are_withdrawn(self):
        self.add("a1 a2")
        self.now += MAX_QUEUE_TIME_S + 0.1
        self.add("b1")
        self.assertEqual(names_of(self.buffer.withdraw()), "a1 a2")

    def test_close_withdraws_all_runs(self):
        self.add("a1 b1")
        self.buffer.close()
        self.assertEqual((self.take(), names_of(self.buffer.withdraw())), (None, "a1 b1"))

    def test_worker_that_leaves_work_behind_wakes_another(self):
        first, second = Mock(), Mock()
        for wake in (first, second):
            self.buffer.take(wake)
        self.add("-1 -2")
        self.buffer.take(second)
        first.assert_called_once()


class ConfirmationTest(BufferTestCase):
    def setUp(self):
        super().setUp()
        # The interval begins with a confirmation.
        self.add("-0")
        self.commit()
        self.buffer.release(self.take(), 0, 0)

    def commit(self, database="only"):
        batch = self.take()
        self.buffer.add_commit(database, batch, Commit(is_new=True, epoch=None))
        self.buffer.release(batch, 1, 0)

    def confirmed(self):
        return " ".join(names_of(batch.tasks) for batch, _ in self.take().commits)

    def test_first_commit_after_a_pause_is_confirmed_at_once(self):
        self.now += CONFIRM_INTERVAL_S
        self.add("-1")
        self.commit()
        self.assertIsInstance(self.take(), Confirmation)

    def test_only_a_key_ends_the_interval_of_an_idle_consumer(self):
        self.add("-1")
        self.commit()
        self.assertAlmostEqual(self.take().timeout_s, CONFIRM_INTERVAL_S)
        self.add("a1")
        self.commit()
        self.assertEqual(self.confirmed(), "-1 a1")

    def test_busy_key_waits_for_only_a_few_commits_of_a_backlog(self):
        self.add("a1 a2" + " -1" * BUSY_RUN_COMMITS)
        for _ in range(BUSY_RUN_COMMITS):
            self.commit()
        self.assertIsInstance(self.take(), Confirmation)

    def test_backlog_comes_before_an_early_confirmation(self):
        self.add("-1 -2")
        self.commit()
        self.assertIsInstance(self.take(), Batch)

    def test_topics_share_the_confirmation_of_their_database(self):
        self.add("-1 -2")
        self.add("-3 -4", SHIPPED)
        for database in ("even", "odd", "even"):
            self.commit(database)
        self.now += CONFIRM_INTERVAL_S
        self.assertEqual([self.confirmed(), self.confirmed()], ["-1 -3", "-2"])

    def test_commit_waits_for_a_busy_worker_only_until_the_interval_ends(self):
        self.add("-1 -2")
        self.take()
        self.commit()
        self.assertAlmostEqual(self.take().timeout_s, CONFIRM_INTERVAL_S)

    def test_commit_that_holds_up_its_key_waits_for_no_busy_worker(self):
        self.add("-1 a1 a2")
        self.take()
        self.commit()
        self.assertEqual(self.confirmed(), "a1")

    def test_workers_confirm_before_they_end(self):
        self.add("-1 -2")
        self.commit()
        self.buffer.close()
        self.assertEqual((self.confirmed(), self.take()), ("-1", None))
