"""Only `checkback_consume` imports this module."""

import os
import threading

import checkback.django
from checkback._coroutines import run_sync
from django.db import connection
from protocol import obey_test_property, read_commands, report_deliveries


async def execute(statement):
    return connection.cursor().execute(statement)


@checkback.django.handler(
    os.environ["SHOP_TOPIC"], group=os.environ["SHOP_CONSUMER_GROUP"], isolation=os.environ["SHOP_ISOLATION"] or None
)
def add_effect(message):
    run_sync(obey_test_property(message, is_async=False, execute=execute))
    connection.cursor().execute("INSERT INTO effects VALUES (%s)", [message.body.decode()])


report_deliveries()
threading.Thread(target=read_commands, args=[lambda *_: None], daemon=True).start()
