"""Runs a consumer for the handlers in the apps' `handlers.py`."""

import signal
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from queue import SimpleQueue
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import close_old_connections, connections

from checkback import BatchHandler, CheckbackError, Consumer, Inbox
from checkback._inbox import BaseInbox
from checkback.django import _atomic, _Handler, _handlers, _settings


class Command(BaseCommand):
    help = "Runs the handlers of a consumer group until SIGTERM or SIGINT."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("group")
        parser.add_argument("--concurrency", type=int, default=4, help="the most handlers that run at once")
        parser.add_argument("--ordered", action="store_true", help="handle each queue's messages in order")
        parser.add_argument("--invisible-s", type=float, help="retry after these seconds, not by the group's policy")

    def handle(self, group: str, **options: Any) -> None:
        handlers = _handlers(group)
        if not handlers:
            raise CommandError(f"no installed app's handlers.py has `@checkback.django.handler(..., group={group!r})`")
        # Unlike an Event, this queue is safe in a signal handler.
        signals: SimpleQueue[int] = SimpleQueue()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda received, _: signals.put(received))
        try:
            consumer = Consumer(
                _GroupInbox(group, handlers),
                {topic: _batch_handler(handler) for topic, handler in handlers.items()},
                broker=_settings()["BROKER"],
                concurrency=options["concurrency"],
                tags={topic: handler.tags for topic, handler in handlers.items()},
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
        self.group = group
        self._inboxes = {}
        # Topics that share an inbox also share its confirmations.
        shared: dict[object, BaseInbox[Any]] = {}
        for topic, handler in handlers.items():
            options = (handler.using, handler.isolation, handler.timeout_s, handler.at_least_once)
            self._inboxes[topic] = shared.setdefault(options, handler.inbox(group, _begin, handler.isolation))

    def _of_topic(self, topic: str) -> BaseInbox[Any]:
        return self._inboxes[topic]


def _batch_handler(handler: _Handler) -> BatchHandler[Any, object]:
    def run_like_a_request(message: Any) -> object:
        # No inbox replaces a broken connection of this handler, or returns one to its pool.
        close_old_connections()
        try:
            return handler.function(message)
        finally:
            close_old_connections()

    return (replace(handler, function=run_like_a_request) if handler.at_least_once else handler).batch_handler()


@contextmanager
def _begin(alias: str) -> Iterator[Any]:
    """A thread keeps its connections until an error. Django's default CONN_MAX_AGE would connect twice a message."""
    try:
        with _atomic(alias) as connection:
            yield connection
    except BaseException:
        connections.close_all()
        raise
    if getattr(connection, "pool", None):
        connection.close()
