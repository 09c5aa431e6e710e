"""The deadlines of a receive, and what a broker's rejection means for a consumer."""

from unittest.mock import patch

from fake_broker import OK, UNREACHABLE, ConsumerTestCase, eventually

from checkback import AtLeastOnceConsumer, Broker

UNAUTHORIZED = 40100
TOO_MANY_REQUESTS = 42900
INTERNAL_ERROR = 50000


def ignore(_):
    pass


@patch("checkback._receiver.LONG_POLL_S", 0.1)
class DeadlineTest(ConsumerTestCase):
    def consumer(self):
        self.broker.send("-1")
        return AtLeastOnceConsumer("texts", {"PAID": ignore}, broker=Broker(self.broker.address, request_timeout_s=0.5))

    def test_download_may_outlast_the_long_poll_and_the_request_timeout(self):
        self.broker.download_s = 1
        with self.consumer():
            self.assertEqual(self.broker.reports_of("-1"), "acked")

    def test_first_response_may_not_outlast_the_long_poll_and_the_request_timeout(self):
        self.broker.first_response_delay_s = 10
        with self.assertLogs("checkback") as logs, self.consumer():
            eventually(lambda: any("no response within 0.6 s" in line for line in logs.output))


@patch("checkback._receiver.BACKOFF_S", 0.01)
class ReadinessTest(ConsumerTestCase):
    def setUp(self):
        super().setUp()
        self.consumer = AtLeastOnceConsumer("texts", {"PAID": ignore, "SHIPPED": ignore}, **self.options)
        self.addCleanup(self.consumer.close)

    def is_ready_after(self, status, topic="PAID"):
        self.broker.statuses[topic] = status
        # The consumer has seen one response with this status when it sends the receive after it.
        count = self.broker.receives[topic] + 3
        eventually(lambda: self.broker.receives[topic] >= count)
        return self.consumer.is_ready

    def test_consumer_is_not_ready_from_a_rejected_receive_until_an_accepted_one(self):
        self.assertEqual([self.is_ready_after(status) for status in (OK, UNAUTHORIZED, OK)], [True, False, True])

    def test_accepted_receive_of_another_topic_does_not_end_a_rejection(self):
        self.is_ready_after(UNAUTHORIZED)
        self.assertFalse(self.is_ready_after(OK, "SHIPPED"))

    def test_throttling_is_no_rejection(self):
        self.assertTrue(self.is_ready_after(TOO_MANY_REQUESTS))

    def test_error_of_the_broker_is_no_rejection(self):
        self.assertTrue(self.is_ready_after(INTERNAL_ERROR))

    def test_error_of_the_broker_does_not_end_a_rejection(self):
        self.is_ready_after(UNAUTHORIZED)
        self.assertFalse(self.is_ready_after(INTERNAL_ERROR))

    def test_consumer_stays_ready_while_the_broker_is_unreachable(self):
        self.assertTrue(self.is_ready_after(UNREACHABLE))
