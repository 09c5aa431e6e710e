"""A service for `mq crash-test`. It is right unless the variable MISTAKE chooses a mistake.

`serve` runs the consumers. `drive` places and pays an order, and `check` checks the data.
"""

import os
import signal
import sys
from datetime import timedelta

from checkback import Consumer, Inbox, Publisher
from sqlalchemy import create_engine, text

MISTAKE = os.environ["MISTAKE"]
engine = create_engine("sqlite:///shop.db")


def drive():
    publish = Publisher("orders").publish
    order_key = None if MISTAKE == "no-order-key" else "order-7"
    with engine.begin() as connection:
        connection.execute(text("INSERT INTO orders VALUES ('placed')"))
        publish(connection, "ORDERS", "7", tag="PLACED", keys="order-7", order_key=order_key)
        publish(connection, "PAYMENT_DUE", "7", keys="order-7", delay=timedelta(days=14))
    with engine.begin() as connection:
        connection.execute(text("UPDATE orders SET state = 'paid'"))
        publish(connection, "ORDERS", "7", tag="PAID", keys="order-7", order_key=order_key)


def book(connection, message):
    if message.tag == "PLACED":
        connection.execute(text("INSERT INTO entries VALUES ('placed')"))
        return
    updated = connection.execute(text("UPDATE entries SET state = 'paid'")).rowcount
    # This variant needs no order, because the broker retries PAID until PLACED has arrived.
    if not updated and os.environ.get("RETRIES_EARLY_PAYMENT"):
        raise LookupError("the order has no entry yet")


def close_order(connection, _message):
    condition = "" if MISTAKE == "timer-without-check" else "WHERE state = 'placed'"
    connection.execute(text(f"UPDATE orders SET state = 'closed' {condition}"))


def serve():
    ledger = Consumer(Inbox(engine.begin, "ledger"), {"ORDERS": book}, ordered="ORDERED" in os.environ)
    with ledger, Consumer(Inbox(engine.begin, "closer"), {"PAYMENT_DUE": close_order}):
        signal.pause()


def check():
    with engine.begin() as connection:
        states = connection.execute(text("SELECT state FROM orders UNION ALL SELECT state FROM entries")).scalars().all()
    sys.exit(None if states == ["paid", "paid"] else f"the order and its entry are {states}")


with engine.begin() as setup:
    setup.execute(text("CREATE TABLE IF NOT EXISTS orders (state TEXT)"))
    setup.execute(text("CREATE TABLE IF NOT EXISTS entries (state TEXT)"))
{"serve": serve, "drive": drive, "check": check}[sys.argv[1]]()
