"""Runs the conformance suite's cases with the Python package. It reads `COMMAND KEY [WORD...]` lines from stdin."""

import argparse
import asyncio
import os
import re
import threading
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import cache
from pkgutil import resolve_name
from unittest import TestCase
from urllib.parse import urlsplit

from checkback import AsyncPublisher, Publisher
from checkback._coroutines import resolve, run_sync
from database import INVISIBLE_S, Database, enter
from opentelemetry import context, propagate
from protocol import PlannedError, read_commands, report, report_deliveries, stop

# Each variant imports only its own framework, as a service does.
VARIANTS = {
    "psycopg": "psycopg_database:PsycopgDatabase",
    "psycopg-async": "psycopg_database:AsyncPsycopgDatabase",
    "psycopg-traced": "traced_database:PsycopgDatabase",
    "psycopg-async-traced": "traced_database:AsyncPsycopgDatabase",
    "sqlalchemy": "sqlalchemy_database:SqlAlchemyDatabase",
    "sqlalchemy-pg8000": "sqlalchemy_database:Pg8000Database",
    "sqlalchemy-async": "sqlalchemy_database:AsyncSqlAlchemyDatabase",
    "django": "django_database:DjangoDatabase",
    "django-requests": "django_database:DjangoRequestsDatabase",
}
INVALID_TOPIC = "no such topic!"

consumers = []


@cache
def open_database(variant, url):
    return resolve_name(VARIANTS[variant])(url)


@dataclass
class Case:
    flags: argparse.Namespace
    database: Database
    publisher: object
    command: str
    key: str
    words: list[str]

    @property
    def options(self):
        return dict(word.split("=", 1) for word in self.words)

    def database_named(self, name):
        return open_database(self.flags.variant, urlsplit(self.flags.database)._replace(path=name).geturl())

    async def run(self):
        try:
            report(self.key, await self.dispatch() or "done")
        except (Exception, SystemExit) as error:
            report(self.key, f"error {type(error).__name__}: {error}")

    async def dispatch(self):
        database = self.database
        match self.command:
            case "consume":
                options = self.options
                invisible = options.get("invisible", INVISIBLE_S)
                consumer = await database.consume(
                    self.key,
                    self.flags.topic,
                    second_topic=options.get("second-topic"),
                    shards=[self.database_named(name) for name in options.get("shards", "").split(",") if name],
                    isolation=options.get("isolation"),
                    timeout_s=int(options.get("timeout", 600)),
                    batch=int(options.get("batch", 0)),
                    concurrency=int(options.get("concurrency", 4)),
                    ordered=options.get("ordered") == "true",
                    invisible_s=None if invisible == "default" else int(invisible),
                    tags=options.get("tags", ""),
                    at_least_once=options.get("inbox") == "false",
                )
                consumers.append(consumer)
            case "close-consumer":
                # The consumer stays in the list while it closes, so that `resume` still reaches its handlers.
                consumer = consumers[-1]
                await resolve(consumer.close())
                consumers.remove(consumer)
            case "is-ready":
                return "true" if consumers[-1].is_ready else "false"
            case "no-transaction":
                async with enter(database.autocommit()) as connection:
                    await self.publish(connection, self.key)
            case "publish" if "database" in self.options:
                words = [word for word in self.words if not word.startswith("database=")]
                await replace(self, database=self.database_named(self.options["database"]), words=words).dispatch()
            case "framework":
                await resolve_name(f"framework_cases:{self.key}")(self, self.database_named(*self.words))
            case "migrate":
                database.migrate(*self.words)
            case "django-test":
                database.run_tests()
            case "gunicorn" | "celery":
                database.run_forking_server(self.command, self.key)
            case "record":
                return await self.record()
            case "misuse":
                await self.misuse()
            case "book":
                with suppress(PlannedError):
                    await database.transaction(self.book)
            case "first-commit" | "first-exception":
                async with enter(database.begin_lazily()) as connection:
                    await self.publish(connection, self.key)
                    await database.insert_order(connection, self.key)
                    if self.command == "first-exception":
                        raise PlannedError("after the row")
            case _:
                await database.transaction(self.run_statements)
                await self.stop_in("stop-after-commit")

    async def run_statements(self, connection):
        database = self.database
        key = self.key
        match self.command:
            case "commit" | "stop-before-commit" | "stop-after-commit":
                await self.order(connection, key)
                await self.stop_in("stop-before-commit")
            case "publish":
                await self.order_with_options(connection, **self.options)
            case "read-first":
                await database.execute(connection, "SELECT count(*) FROM orders")
                await stop(key, database.is_async)
                await self.order_with_options(connection, **self.options)
            case "twice":
                await self.order(connection, f"{key}-1")
                await self.order(connection, f"{key}-2")
            case "exception":
                await self.order(connection, key)
                raise PlannedError("after publish")
            case "rollback-only":
                await self.order(connection, key)
                await resolve(database.roll_back(connection))
            case "flush-fails":
                await self.order(connection, key)
                await database.insert_order(connection, key)
            case "swallowed-error":
                await self.order(connection, key)
                with suppress(Exception):
                    await database.execute(connection, "SELECT * FROM no_such_table")
            case "savepoint":
                await self.in_savepoint(connection, self.order, key, undo=True)
            case "nested":
                await self.order(connection, f"{key}-1")
                await self.in_savepoint(connection, self.order, f"{key}-2", undo=True)
                await self.in_savepoint(connection, self.order, f"{key}-3")
            case "nested-rollback":
                await self.in_savepoint(connection, self.order, key)
                raise PlannedError("after the savepoint")
            case "publish-fails":
                await database.insert_order(connection, key)
                await self.publish(connection, key, INVALID_TOPIC)
            case _:
                raise ValueError(f"unknown command {self.command}")

    async def order_with_options(self, connection, delay=0, order=None, trace=None, end=None):
        if trace:
            # The context ends with this case's thread or task.
            context.attach(propagate.extract({"traceparent": trace}))
        await self.order(connection, self.key, delay=timedelta(milliseconds=int(delay)), order_key=order)
        if end in ("stop", "stop-then-rollback"):
            await stop(self.key, self.database.is_async)
        if end in ("rollback", "stop-then-rollback"):
            raise PlannedError("after publish")

    async def record(self):
        await replace(self, command="nested").dispatch()
        with suppress(PlannedError):
            await replace(self, command="exception", key=f"{self.key}-4").dispatch()
        return "published " + ",".join(message.body.decode() for message in await self.database.published())

    async def misuse(self):
        """Commits after each rejection, so that a message that was inserted all the same would show."""
        database = self.database
        wrong_type, right_type = (Publisher, AsyncPublisher) if database.is_async else (AsyncPublisher, Publisher)
        async with enter(database.autocommit()) as connection:
            await self.assert_rejected(connection, database.autocommit_advice)
        async with enter(database.begin()) as connection:
            with_wrong_publisher = replace(self, publisher=wrong_type(self.flags.group))
            await with_wrong_publisher.assert_rejected(connection, f"use {right_type.__name__}")
            await self.assert_rejected(database.wrong_argument(connection), "pass a connection")
            await self.order(connection, self.key)

    async def assert_rejected(self, argument, advice):
        with TestCase().assertRaisesRegex(Exception, re.escape(advice)):
            await self.publish(argument, f"{self.key}-bad")

    async def book(self, connection):
        method, end, *entries = self.words
        for entry in entries:
            entry_id, account, *undo = entry.split(":")
            await self.in_savepoint(connection, self.add_entry, method, entry_id, account, undo=bool(undo))
        if end == "rollback":
            raise PlannedError("after the entries")

    async def add_entry(self, connection, method, entry_id, account):
        await self.database.execute(connection, f"UPDATE accounts SET version = version + 1 WHERE id = {account}")
        await self.database.execute(
            connection,
            "INSERT INTO entries (id, account, version, booking_id, method) "
            f"SELECT {entry_id}, {account}, version, {self.key}, '{method}' FROM accounts WHERE id = {account}",
        )
        await self.publish(connection, entry_id, order_key=f"account-{account}")

    async def in_savepoint(self, connection, statements, *arguments, undo=False):
        with suppress(PlannedError):
            async with enter(self.database.savepoint(connection)):
                await statements(connection, *arguments)
                if undo:
                    raise PlannedError("in the savepoint")

    async def order(self, connection, key, **options):
        await self.database.insert_order(connection, key)
        await self.publish(connection, key, **options)

    async def publish(self, connection, key, topic=None, **options):
        await resolve(self.publisher.publish(connection, topic or self.flags.topic, key, keys=key, **options))

    async def stop_in(self, command):
        if self.command == command:
            await stop(self.key, self.database.is_async)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for flag in ("--database", "--broker", "--group", "--topic"):
        parser.add_argument(flag, required=True)
    parser.add_argument("--variant", choices=VARIANTS, required=True)
    flags = parser.parse_args()
    os.environ.update(
        CHECKBACK_BROKER=flags.broker, SHOP_DATABASE=flags.database, SHOP_GROUP=flags.group, SHOP_TOPIC=flags.topic
    )
    report_deliveries()
    database = open_database(flags.variant, flags.database)
    publisher = database.publisher(flags.group)
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    def start(command, key, words):
        case = Case(flags, database, publisher, command, key, words)
        if command in ("resume", "allow"):
            for consumer in consumers:
                if hasattr(consumer, "forward"):
                    consumer.forward(command, key)
        elif database.is_async:
            asyncio.run_coroutine_threadsafe(case.run(), loop)
        else:
            threading.Thread(target=run_sync, args=[case.run()]).start()

    print("ready", flush=True)
    read_commands(start)


if __name__ == "__main__":
    main()
