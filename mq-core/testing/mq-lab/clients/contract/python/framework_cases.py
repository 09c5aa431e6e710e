"""Ordinary framework code that could separate rows from their messages. Each case commits only the order `good`.

`other` is a database without Checkback's tables.
"""

import asyncio
import gc
import time
from contextlib import suppress
from unittest import TestCase

import checkback.django
import django.test
from checkback import AsyncInbox, CheckbackError, Inbox, Message, NoTransactionError, SetupError
from checkback._connection import current_transaction
from checkback._coroutines import resolve, run_sync
from django.core.management import call_command
from django.db import OperationalError
from django.db.transaction import atomic
from protocol import PlannedError
from sqlalchemy import select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy_database import Order

check = TestCase()
MESSAGE = Message("01AB", "ORDER_PAID", b"{}")
INSERT = text("INSERT INTO orders VALUES ('bad')")


async def publish_after_commit(case, other):
    for connect in (case.database.session, case.database.engine.connect):
        with check.assertLogs("checkback", "ERROR") as logs:
            with connect() as owner:
                owner.commit()
                await case.publish(owner, "closed")
            await case.publish(connect(), "dropped")
            gc.collect()
        check.assertRegex(str(logs.output), "'closed'.*'dropped'")
        with check.assertNoLogs("checkback"), connect() as owner:
            await case.publish(owner, "bad")
            owner.rollback()
    with check.assertNoLogs("checkback"), case.database.engine.begin() as connection, Session(connection) as session:
        await case.order(session, "good")
        session.flush()


async def psycopg_close_and_stream(case, other):
    with check.assertLogs("checkback", "ERROR"), case.database.begin_lazily() as connection:
        await case.publish(connection, "bad")
        connection.close()
    with check.assertNoLogs("checkback"), case.database.begin() as connection:
        await case.order(connection, "good")
        # The watchdog would need more than ten seconds to act on this state.
        for _ in connection.cursor().stream("SELECT 1"):
            assert not current_transaction(connection, is_async=False).is_waiting()


async def binds(case, other):
    await with_two_engines(case, other, Session(other.engine, binds={Order: case.database.engine}))


async def sharded_session(case, other):
    shards = {"other": other.engine, "own": case.database.engine}
    session = ShardedSession(lambda *_, **__: "own", lambda *_, **__: shards, lambda _: shards, shards=shards)
    await with_two_engines(case, other, session)


async def with_two_engines(case, other, session):
    def run_in_other(statement):
        session.connection(bind_arguments={"bind": other.engine}).execute(statement)

    with session.begin():
        run_in_other(select(Order))
        session.add(Order(order_key="good"))
        session.flush()
        await case.publish(session, "good")
        run_in_other(select(Order))
    with check.assertRaises(IntegrityError), session.begin():
        session.add(Order(order_key="good"))
        await case.publish(session, "bad")
    with check.assertRaisesRegex(SetupError, "only one database"), session.begin():
        run_in_other(INSERT)
        await case.order(session, "bad")
    with check.assertRaisesRegex(SetupError, "only one database"), session.begin():
        await case.order(session, "bad")
        run_in_other(INSERT)


async def deferred_update(case, other):
    with case.database.begin() as session:
        session.add(Order(order_key="old"))
    with case.database.begin() as session:
        session.get(Order, "old").order_key = "good"
        await case.publish(session, "good", order_key="account")
        # A writer that got the row now would wait for the order key, and deadlock with this one.
        with check.assertRaisesRegex(DBAPIError, "lock"), case.database.begin() as rival:
            rival.execute(select(Order).with_for_update(nowait=True))


async def unfinished_publish(case, other):
    def publish(connection):
        return case.publisher.publish(connection, case.flags.topic, "bad", keys="bad")

    async def time_out(connection):
        await case.database.insert_order(connection, "bad")
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(publish(connection), 0)

    async def forget(connection):
        await case.database.insert_order(connection, "bad")
        publish(connection)

    for statements in (time_out, forget):
        with check.assertRaisesRegex(CheckbackError, "cannot commit"):
            await case.database.transaction(statements)
    async with case.database.begin_lazily() as connection:
        await case.database.insert_order(connection, "bad")
        late = publish(connection)
        await connection.rollback()
        with check.assertRaises(NoTransactionError):
            await late
    # Each publish goes on after a rollback, as it does when `gather` raises the error of another task.
    async with case.database.begin_lazily() as connection:
        await case.database.insert_order(connection, "bad")
        running = asyncio.create_task(publish(connection))
        # This lock pauses the publish, as an earlier one of the same `gather` would.
        async with case.publisher._connection_locks[id(connection)]:
            await asyncio.sleep(0)
            await connection.rollback()
        with check.assertRaisesRegex(Exception, "transaction ended|closed"):
            await running
    with check.assertRaisesRegex(CheckbackError, "cannot commit"):
        async with case.database.begin() as connection:
            await case.database.insert_order(connection, "bad")
            with suppress(PlannedError):
                async with case.database.savepoint(connection):
                    late = publish(connection)
                    raise PlannedError
            await late
    await case.database.transaction(lambda connection: case.order(connection, "good"))


async def handle(case, handler, **options):
    if case.database.is_async:
        return await AsyncInbox(case.database.begin, "points", **options).handle(MESSAGE, lambda own, _: handler(own))
    return Inbox(case.database.begin, "points", **options).handle(MESSAGE, lambda own, _: run_sync(handler(own)))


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

    with suppress(OperationalError), case.database.begin() as connection, other.begin():
        await case.database.insert_order(connection, "bad")
        check.assertRaisesRegex(SetupError, "using=", publish, "bad")
    call_command("migrate", database=other.alias, verbosity=0)
    with check.assertRaisesRegex(SetupError, "no checker"), other.begin():
        publish("bad")
    with case.database.begin() as connection:
        with check.assertRaisesRegex(SetupError, "no checker"), other.begin():
            publish("bad", using=other.alias)
        with suppress(PlannedError), other.begin():
            await case.database.insert_order(connection, "good")
            publish("good", using="default")
            raise PlannedError

    class ServiceTest(django.test.TestCase):
        databases = "__all__"

    ServiceTest.setUpClass()
    with atomic():
        publish("bad")
    ServiceTest.tearDownClass()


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
