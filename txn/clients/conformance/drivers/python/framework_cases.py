"""Ordinary framework code that could separate rows from their messages. Each case commits only the order `good`.

`other` is a database without Checkback's tables.
"""

import asyncio
import time
from contextlib import suppress
from unittest import TestCase

import checkback.django
import psycopg
from checkback import AsyncInbox, CheckbackError, Inbox, Message, SetupError
from checkback._coroutines import resolve, run_sync
from checkback.testing import published
from django.core.management import call_command
from protocol import PlannedError
from psycopg.rows import dict_row
from sqlalchemy import event, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import sessionmaker
from sqlalchemy_database import Order

check = TestCase()
MESSAGE = Message("01AB", "ORDER_PAID", b"{}")


async def psycopg_factories(case, other):
    for cursor_factory in (psycopg.RawCursor, psycopg.ClientCursor):
        with case.database.begin() as connection:
            connection.cursor_factory = cursor_factory
            connection.row_factory = dict_row
            await case.publish(connection, "bad")
            check.assertEqual([message.body for message in published(connection)], [b"bad"])
            connection.rollback()
    with case.database.autocommit() as connection, connection.pipeline(), connection.transaction():
        await case.order(connection, "good")


async def deferred_update(case, other):
    with case.database.begin() as session:
        session.add(Order(order_key="old"))
    with case.database.begin() as session:
        session.get(Order, "old").order_key = "good"
        await case.publish(session, "good", order_key="account")
        # A writer that got the row now would wait for the order key, and deadlock with this one.
        with check.assertRaisesRegex(DBAPIError, "lock"), case.database.begin() as rival:
            rival.execute(select(Order).with_for_update(nowait=True))


async def handle(case, handler, **options):
    if case.database.is_async:
        return await AsyncInbox(case.database.begin, "points", **options).handle(MESSAGE, lambda own, _: handler(own))
    return Inbox(case.database.begin, "points", **options).handle(MESSAGE, lambda own, _: run_sync(handler(own)))


async def handler_publishes(case, other):
    for is_new in (True, False):
        check.assertEqual(await handle(case, lambda connection: case.order(connection, "good")), is_new)


async def isolation_after_a_hook(case, other):
    sessions = sessionmaker(case.database.engine)
    event.listen(sessions, "after_begin", lambda _, __, connection: connection.execute(text("SELECT 1")))
    inbox = Inbox(sessions.begin, "points", isolation="serializable")
    check.assertRaisesRegex(SetupError, "on the engine", inbox.handle, MESSAGE, print)

    def publish(session, _):
        check.assertEqual(session.scalar(text("SHOW transaction_isolation")), "serializable")
        run_sync(case.order(session, "good"))

    sessions.configure(bind=case.database.engine.execution_options(isolation_level="SERIALIZABLE"))
    assert Inbox(sessions.begin, "points").handle(MESSAGE, publish)


async def missing_inbox(case, other):
    check.assertRaisesRegex(SetupError, "migration", Inbox(other.begin, "points").handle, MESSAGE, print)
    await handler_publishes(case, other)


async def handler_commit(case, other):
    async def commit_session(session):
        await case.order(session, "bad")
        await resolve(session.commit())

    async def commit_connection(session):
        await case.order(session, "bad")
        await resolve((await resolve(session.connection())).commit())

    for handler in (commit_session, commit_connection):
        with check.assertRaisesRegex(CheckbackError, "must not commit"):
            await handle(case, handler)
    assert await handle(case, lambda session: case.in_savepoint(session, case.order, "good"))


async def handler_timeout(case, other):
    async def too_slow(connection):
        await case.database.insert_order(connection, "bad")
        await asyncio.Event().wait() if case.database.is_async else time.sleep(1.1)

    with check.assertRaisesRegex(CheckbackError, "timeout_s"):
        await handle(case, too_slow, timeout_s=1)
    assert await handle(case, lambda connection: case.order(connection, "good"), timeout_s=3600)


async def django_aliases(case, other):
    def publish(key, **options):
        checkback.django.publish(case.flags.topic, key, keys=key, **options)

    with case.database.begin(), other.begin():
        check.assertRaisesRegex(SetupError, "using=", publish, "bad")
    with check.assertRaisesRegex(SetupError, "migrate"), other.begin():
        publish("bad")
    call_command("migrate", database=other.alias, verbosity=0)
    with other.begin():
        publish("other")
    check.assertEqual([message.body for message in await other.published()], [b"other"])
    with case.database.begin() as connection, suppress(PlannedError), other.begin():
        await case.database.insert_order(connection, "good")
        publish("good", using="default")
        raise PlannedError
