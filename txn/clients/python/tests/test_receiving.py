"""The deadlines of a receive, and what a broker's rejection means for a consumer."""

import socket
import threading
import unittest
from unittest.mock import patch

from fake_broker import OK, UNREACHABLE, ConsumerTestCase, eventually
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived

from checkback import AtLeastOnceConsumer, Broker, CheckbackError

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


class StartTest(unittest.TestCase):
    def respond_and_reset(self, listener):
        """Responds to the headers of one call, as a broker does if their signature is wrong."""
        server = H2Connection(H2Configuration(client_side=False))
        server.initiate_connection()
        with listener.accept()[0] as client:
            while data := client.recv(65536):
                for event in server.receive_data(data):
                    if isinstance(event, RequestReceived):
                        server.send_headers(event.stream_id, [(":status", "200"), ("content-type", "application/grpc")])
                        server.reset_stream(event.stream_id)
                client.sendall(server.data_to_send())

    def test_start_raises_if_the_broker_responds_without_reading_the_request(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            threading.Thread(target=self.respond_and_reset, args=[listener], daemon=True).start()
            broker = Broker(f"127.0.0.1:{listener.getsockname()[1]}")
            with self.assertRaisesRegex(CheckbackError, "authentication"):
                AtLeastOnceConsumer("texts", {"PAID": ignore}, broker=broker).close()
