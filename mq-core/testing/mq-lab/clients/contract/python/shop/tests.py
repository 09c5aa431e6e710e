"""A service's own tests, as `manage.py test` runs them."""

from contextlib import suppress

from checkback.django import publish
from checkback.testing import published
from django.db import connection
from django.db.transaction import atomic
from django.test import TestCase
from protocol import PlannedError


class OrderTest(TestCase):
    """Each test expects only its own messages, so it also shows that the other one left none."""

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
