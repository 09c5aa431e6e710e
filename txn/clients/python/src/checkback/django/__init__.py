"""The Django app. Its setting is `CHECKBACK = {"GROUP": "orders", "BROKER": Broker(...), "DATABASE": "default"}`.

All keys are optional. Only consumers use `BROKER`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, TypeVar
from uuid import uuid4

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.utils.module_loading import autodiscover_modules

from .. import BatchHandler, Inbox, Message, Publisher, SetupError
from .._at_least_once import NoInbox
from .._coroutines import run_sync
from .._database import Call
from .._inbox import DEFAULT_TIMEOUT_S, BaseInbox
from .._message import Body, encode
from .._sql import Isolation
from .._tags import require_selected

__all__ = ["deliver", "handler", "publish"]

_HandlerT = TypeVar("_HandlerT", bound=Callable[[Any], object])


@dataclass(frozen=True)
class _Handler:
    function: Callable[[Any], object]
    using: str | Callable[[Message], str] | None
    isolation: Isolation | None
    timeout_s: float
    batch_size: int | None
    tags: str
    at_least_once: bool

    def inbox(self, group: str, begin: Callable[[str], Any], isolation: Isolation | None) -> BaseInbox[Any]:
        if self.at_least_once:
            return NoInbox(group, self.timeout_s, is_async=False)
        using = self.using or _settings()["DATABASE"]
        if callable(using):
            begins = {alias: partial(begin, alias) for alias in connections}
            return Inbox(begins, group, shard=using, isolation=isolation, timeout_s=self.timeout_s)
        if using not in connections:
            raise ImproperlyConfigured(f"the handler {self.function.__name__} uses the unknown database {using!r}")
        return Inbox(partial(begin, using), group, isolation=isolation, timeout_s=self.timeout_s)

    def batch_handler(self) -> BatchHandler[Any, object]:
        if self.batch_size is None:
            return BatchHandler(lambda _, messages: self.function(messages[0]), size=1)
        return BatchHandler(lambda _, messages: self.function(messages), self.batch_size)


_DEFAULTS = {"GROUP": "default", "BROKER": None, "DATABASE": "default"}
_handlers_by_group: dict[str, dict[str, _Handler]] = {}


def publish(
    topic: str,
    body: Body,
    *,
    using: str | None = None,
    tag: str | None = None,
    keys: str | Iterable[str] = (),
    properties: Mapping[str, str] | None = None,
    delay: timedelta = timedelta(),
    order_key: str | None = None,
) -> None:
    """Publishes a message if and only if the enclosing `atomic()` commits. See `Publisher.publish`.

    `using` names the alias of that transaction. It is required while several aliases are inside `atomic()`.
    """
    configured = _settings()
    connection = connections[using or _alias_in_transaction() or configured["DATABASE"]]
    Publisher(configured["GROUP"]).publish(
        connection, topic, body, tag=tag, keys=keys, properties=properties, delay=delay, order_key=order_key
    )


def _alias_in_transaction() -> str | None:
    # `get_autocommit` would open a connection that is closed.
    connected = [
        connection for connection in connections.all(initialized_only=True) if connection.connection is not None
    ]
    aliases = [connection.alias for connection in connected if not connection.get_autocommit()]
    if len(aliases) > 1:
        raise SetupError(f"the databases {aliases} are all inside `atomic()`: name that of your rows with `using=`")
    return aliases[0] if aliases else None


def handler(
    topic: str,
    *,
    group: str,
    using: str | Callable[[Message], str] | None = None,
    isolation: Isolation | None = None,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    batch_size: int | None = None,
    tags: str = "*",
    at_least_once: bool = False,
) -> Callable[[_HandlerT], _HandlerT]:
    """Registers `function(message)` of an app's `handlers.py`. `checkback_consume GROUP` runs it in `atomic()`.

    `using` is an alias, or a function that chooses it from the message alone. A write to another alias may happen
    twice. With `batch_size`, the function gets a list, as a `BatchHandler` does. `Inbox` explains the other options.

    `tags` selects messages, as in "paid || refunded". With `at_least_once`, the function runs without `atomic()` and
    without the inbox, as in an `AtLeastOnceConsumer`.
    """

    def register(function: _HandlerT) -> _HandlerT:
        if iscoroutinefunction(function):
            raise ImproperlyConfigured(f"remove `async` from the handler of {topic}: `atomic()` is synchronous")
        if at_least_once and (using or isolation or batch_size):
            raise ImproperlyConfigured(f"the handler of {topic}: at_least_once excludes using, isolation, batch_size")
        entry = _Handler(function, using, isolation, timeout_s, batch_size, tags, at_least_once)
        if _handlers_by_group.setdefault(group, {}).setdefault(topic, entry) != entry:
            raise ImproperlyConfigured(f"group {group} has two handlers for {topic}: give each its own group")
        return function

    return register


def deliver(topic: str, body: Body, *, group: str, id: str | None = None, **fields: Any) -> bool:
    """Passes a message through the inbox to its handler, for a test. It needs no broker, and works in a `TestCase`.

    Returns False if the inbox has skipped the message, because one with this `id` and content came before. `fields` are
    those of `Message`. Raises the handler's exception, after its rollback.
    """
    found = _handlers(group).get(topic)
    if not found:
        raise ImproperlyConfigured(f"group {group} has no handler for {topic}")
    message = Message(id or uuid4().hex, topic, encode(body), **fields)
    require_selected(found.tags, message.tag)
    # A test's transaction has begun, so its isolation is fixed. Its database need not be durable.
    entry = found.inbox(group, _atomic, isolation=None)._entry(message)
    function = found.batch_handler().function
    return run_sync(entry.database.commit_once(Call(), [entry.row], lambda own: function(own, [message])))


@contextmanager
def _atomic(alias: str) -> Iterator[Any]:
    with transaction.atomic(alias):
        yield connections[alias]


def _handlers(group: str) -> dict[str, _Handler]:
    autodiscover_modules("handlers")
    return _handlers_by_group.get(group, {})


def _settings() -> dict[str, Any]:
    configured = getattr(settings, "CHECKBACK", {})
    if unknown := configured.keys() - _DEFAULTS.keys():
        raise ImproperlyConfigured(f"CHECKBACK has the unknown keys {sorted(unknown)}: use {list(_DEFAULTS)}")
    return {**_DEFAULTS, **configured}
