"""A service's own tests, as `manage.py test` runs them."""

from contextlib import suppress

from checkback.django import deliver, publish
from checkback.testing import published
from django.db import connection
from django.db.transaction import atomic
from django.test import TestCase
from protocol import PlannedError


class OrderTest(TestCase):
    """Each test expects only its own messages, so it also shows that the others left none."""

    def test_message_is_in_the_outbox(self):
        with atomic():
            publish("ORDER_PAID", {"order": 7}, keys="order-7", order_key="account-1")
        (message,) = published(connection)
        self.assertEqual((message.body, message.keys, message.order_key), (b'{"order":7}', ("order-7",), "account-1"))

    def test_rolled_back_message_is_missing(self):
        publish("ORDER_PAID", "kept")
        with suppress(PlannedError), atomic():
            publish("ORDER_PAID", "undone")
            raise PlannedError
        self.assertEqual([message.body for message in published(connection)], [b"kept"])

    def test_duplicate_has_no_effect(self):
        results = [deliver("ORDER_PAID", {"order": 7}, group="tests", id="first") for _ in range(2)]
        self.assertEqual(results, [True, False])
        self.assertEqual([message.body for message in published(connection)], [b'{"order":7}'])

    def test_failed_handler_leaves_no_row(self):
        for _ in range(2):
            self.assertRaises(PlannedError, deliver, "ORDER_PAID", {"order": -1}, group="tests", id="first")
        self.assertEqual(published(connection), [])
