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
from checkback._connection import current_transaction
from checkback._coroutines import resolve, run_sync
from checkback.testing import published
from django.core.management import call_command
from django.db.transaction import atomic
from protocol import PlannedError
from psycopg.rows import dict_row
from sqlalchemy import select, text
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


async def psycopg_stream(case, other):
    with case.database.begin() as connection:
        await case.order(connection, "good")
        transaction = current_transaction(connection, is_async=False)
        await transaction.driver_connection()
        # The watchdog would need more than ten seconds to act on this state.
        for _ in connection.cursor().stream("SELECT 1"):
            assert not transaction.is_waiting()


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


async def handler_binds(case, other):
    def write_to_other(session, _):
        run_sync(case.order(session, "bad"))

    def read_from_other(session, _):
        session.execute(select(Order))
        session.execute(text("INSERT INTO orders VALUES ('good')"))
        run_sync(case.publish(session, "good"))

    inbox = Inbox(sessionmaker(case.database.engine, binds={Order: other.engine}).begin, "points")
    check.assertRaisesRegex(SetupError, "only one database", inbox.handle, MESSAGE, write_to_other)
    assert inbox.handle(MESSAGE, read_from_other)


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
    # asyncpg commits each statement after this one.
    with check.assertRaisesRegex(CheckbackError, "must not end"):
        await handle(case, lambda session: case.database.execute(session, "ROLLBACK"))
    assert await handle(case, lambda session: case.in_savepoint(session, case.order, "good"))


async def handler_timeout(case, other):
    async def too_slow(connection):
        await case.database.insert_order(connection, "bad")
        await asyncio.Event().wait() if case.database.is_async else time.sleep(0.02)

    with check.assertRaisesRegex(CheckbackError, "timeout_s"):
        await handle(case, too_slow, timeout_s=0.01)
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


async def django_handler_alias(case, other):
    def forget_using(message):
        with atomic():
            run_sync(case.database.insert_order(None, "good"))
            checkback.django.publish(case.flags.topic, "good", keys="good", using="default")

    def deliver(group, **options):
        checkback.django.handler(MESSAGE.topic, group=group, using=other.alias, **options)(forget_using)
        return Inbox(other.begin, group).handle(MESSAGE, checkback.django._handlers_by_group[group][MESSAGE.topic].run)

    call_command("migrate", database=other.alias, verbosity=0)
    check.assertRaisesRegex(SetupError, "writes to 'default'", deliver, "strict")
    assert deliver("lenient", at_least_once=["default"])


async def session_lock(case, other):
    with case.database.engine.connect() as connection:
        inbox = Inbox(sessionmaker(connection).begin, "points")
        for _ in range(2):
            inbox.handle(MESSAGE, lambda session, _: run_sync(case.order(session, "good")))
        check.assertEqual(connection.scalar(text("SELECT RELEASE_ALL_LOCKS()")), 1)
