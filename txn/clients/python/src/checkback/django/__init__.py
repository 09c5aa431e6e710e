"""The Django app. Its setting is `CHECKBACK = {"GROUP": "orders", "BROKER": Broker(...), "DATABASE": "default"}`.

All keys are optional. Only consumers use `BROKER`.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, TypeVar

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.encoding import force_str

from .. import Message, Publisher, SetupError
from .._message import Body
from .._sql import Isolation, is_read

__all__ = ["handler", "publish"]

_HandlerT = TypeVar("_HandlerT", bound=Callable[[Message], object])


@dataclass(frozen=True)
class _Handler:
    function: Callable[[Message], object]
    using: str | Callable[[Message], str] | None
    isolation: Isolation | None
    timeout_s: float | None
    at_least_once: tuple[str, ...]

    def run(self, inbox_connection: Any, message: Message) -> object:
        with ExitStack() as stack:
            for alias in set(connections) - {inbox_connection.alias, *self.at_least_once}:
                stack.enter_context(connections[alias].execute_wrapper(partial(_reject_write, inbox_connection.alias)))
            return self.function(message)


def _reject_write(inbox_alias: str, execute: Any, sql: Any, parameters: Any, many: bool, context: Any) -> Any:
    alias = context["connection"].alias
    if not is_read(sql.as_string(context["connection"].connection) if hasattr(sql, "as_string") else force_str(sql)):
        raise SetupError(
            f"the handler writes to {alias!r}, but its inbox is in {inbox_alias!r}: add `.using({inbox_alias!r})`, "
            f"or pass `at_least_once=[{alias!r}]` to `@handler` if that write may be repeated"
        )
    return execute(sql, parameters, many, context)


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
    timeout_s: float | None = None,
    at_least_once: Iterable[str] = (),
) -> Callable[[_HandlerT], _HandlerT]:
    """Registers `function(message)` of an app's `handlers.py`. `checkback_consume GROUP` runs it in `atomic()`.

    `using` is an alias, or a function that chooses it from the message alone. A write to another alias is rejected,
    unless `at_least_once` lists it. `Inbox` explains the other options.
    """

    def register(function: _HandlerT) -> _HandlerT:
        if iscoroutinefunction(function):
            raise ImproperlyConfigured(f"remove `async` from the handler of {topic}: `atomic()` is synchronous")
        entry = _Handler(function, using, isolation, timeout_s, tuple(at_least_once))
        if _handlers_by_group.setdefault(group, {}).setdefault(topic, entry) != entry:
            raise ImproperlyConfigured(f"group {group} has two handlers for {topic}: give each its own group")
        return function

    return register


def _settings() -> dict[str, Any]:
    configured = getattr(settings, "CHECKBACK", {})
    if unknown := configured.keys() - _DEFAULTS.keys():
        raise ImproperlyConfigured(f"CHECKBACK has the unknown keys {sorted(unknown)}: use {list(_DEFAULTS)}")
    return {**_DEFAULTS, **configured}
