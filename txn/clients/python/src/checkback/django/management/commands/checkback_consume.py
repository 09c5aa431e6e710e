"""Runs a consumer for the handlers in the apps' `handlers.py`."""

import signal
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import connections, transaction
from django.utils.module_loading import autodiscover_modules

from checkback import CheckbackError, Consumer, Inbox, Message
from checkback._database import Database
from checkback._django import require_psycopg
from checkback.django import _Handler, _handlers_by_group, _settings


class Command(BaseCommand):
    help = "Runs the handlers of a consumer group until SIGTERM or SIGINT."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("group")
        parser.add_argument("--concurrency", type=int, default=4, help="the most handlers that run at once")
        parser.add_argument("--ordered", action="store_true", help="handle each queue's messages in order")
        parser.add_argument("--invisible-s", type=float, default=30, help="seconds until a failed message comes again")

    def handle(self, group: str, **options: Any) -> None:
        autodiscover_modules("handlers")
        handlers = _handlers_by_group.get(group)
        if not handlers:
            raise CommandError(f"no installed app's handlers.py has `@checkback.django.handler(..., group={group!r})`")
        # Unlike an Event, this queue is safe in a signal handler.
        signals: SimpleQueue[int] = SimpleQueue()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda received, _: signals.put(received))
        try:
            consumer = Consumer(
                _GroupInbox(group, handlers),
                {topic: handler.run for topic, handler in handlers.items()},
                broker=_settings()["BROKER"],
                concurrency=options["concurrency"],
                ordered=options["ordered"],
                invisible_s=options["invisible_s"],
            )
        except (CheckbackError, ValueError) as error:
            raise CommandError(error) from error
        with consumer:
            self.stdout.write(f"consuming {', '.join(handlers)} as group {group}")
            self.stdout.flush()
            signals.get()


class _GroupInbox(Inbox[Any]):
    """Gives each topic the database and the options of its handler."""

    def __init__(self, group: str, handlers: dict[str, _Handler]) -> None:
        super().__init__(partial(_begin, _settings()["DATABASE"]), group)
        self._inboxes = {topic: _inbox(group, handler) for topic, handler in handlers.items()}

    def _database(self, message: Message) -> Database:
        return self._inboxes[message.topic]._database(message)


def _inbox(group: str, handler: _Handler) -> Inbox[Any]:
    using = handler.using or _settings()["DATABASE"]
    if callable(using):
        begins = {alias: partial(_begin, alias) for alias in connections}
        return Inbox(begins, group, shard=using, isolation=handler.isolation, timeout_s=handler.timeout_s)
    require_psycopg(connections[using])
    return Inbox(partial(_begin, using), group, isolation=handler.isolation, timeout_s=handler.timeout_s)


@contextmanager
def _begin(alias: str) -> Iterator[Any]:
    """A thread keeps its connections until an error. Django's default CONN_MAX_AGE would connect twice a message."""
    connection = connections[alias]
    try:
        with transaction.atomic(alias):
            yield connection
    except BaseException:
        connections.close_all()
        raise
    if getattr(connection, "pool", None):
        connection.close()
