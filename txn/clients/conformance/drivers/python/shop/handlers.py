"""The driver's consumer names its handler's options in SHOP_HANDLER. The shop's tests use `ship_order`."""

import json
import os
import threading
from dataclasses import dataclass

from checkback._coroutines import run_sync
from checkback.django import handler, publish
from django.db import connection
from protocol import PlannedError, add_effects, call_partner, read_commands, report_deliveries


@dataclass
class Paid:
    order: int


@handler("ORDER_PAID", group="tests")
def ship_order(message):
    paid = message.decode(Paid)
    publish("ORDER_SHIPPED", paid)
    if paid.order < 0:
        raise PlannedError


async def execute(statement):
    cursor = connection.cursor()
    cursor.execute(statement)
    return cursor


def add_all(received):
    messages = received if isinstance(received, list) else [received]
    run_sync(add_effects(messages, options["tags"], is_async=False, execute=execute))


def call(message):
    run_sync(call_partner(message, options["tags"], is_async=False))


if "SHOP_HANDLER" in os.environ:
    options = json.loads(os.environ["SHOP_HANDLER"])
    handler(os.environ["SHOP_TOPIC"], **options)(call if options["at_least_once"] else add_all)
    report_deliveries()
    threading.Thread(target=read_commands, args=[lambda *_: None], daemon=True).start()
