"""The Django app. Its setting is `CHECKBACK = {"GROUP": "orders", "BROKER": Broker(...), "DATABASE": "default"}`.

Only `GROUP` is required, and only to publish.
"""

from collections.abc import Callable
from functools import cache
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, TypeVar

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .. import Message, Publisher
from .._django import DjangoTransaction
from .._message import Body, PublishOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["handler", "publish"]

_HandlerT = TypeVar("_HandlerT", bound=Callable[[Message], object])

_DEFAULTS = {"GROUP": None, "BROKER": None, "DATABASE": "default"}
_handlers_by_group: dict[str, dict[str, Callable[[Message], object]]] = {}
_cached_publisher = cache(Publisher)


def publish(topic: str, body: Body, **options: "Unpack[PublishOptions]") -> str:
    """Publishes a message if and only if the enclosing `atomic()` commits. See `Publisher.publish`."""
    connection = _connection()
    try:
        publisher = _publisher()
    except BaseException:
        DjangoTransaction(connection).prevent_commit()
        raise
    return publisher.publish(connection, topic, body, **options)


def handler(topic: str, *, group: str) -> Callable[[_HandlerT], _HandlerT]:
    """Registers `function(message)` of an app's `handlers.py`. `checkback_consume GROUP` runs it in `atomic()`."""

    def register(function: _HandlerT) -> _HandlerT:
        if iscoroutinefunction(function):
            raise ImproperlyConfigured(f"remove `async` from the handler of {topic}: `atomic()` is synchronous")
        if _handlers_by_group.setdefault(group, {}).setdefault(topic, function) is not function:
            raise ImproperlyConfigured(f"group {group} has two handlers for {topic}: give each its own group")
        return function

    return register


def _settings() -> dict[str, Any]:
    configured = getattr(settings, "CHECKBACK", {})
    if unknown := configured.keys() - _DEFAULTS.keys():
        raise ImproperlyConfigured(f"CHECKBACK has the unknown keys {sorted(unknown)}: use {list(_DEFAULTS)}")
    return {**_DEFAULTS, **configured}


def _connection() -> Any:
    return connections[_settings()["DATABASE"]]


def _publisher() -> Publisher:
    configured = _settings()
    if not configured["GROUP"]:
        raise ImproperlyConfigured('set CHECKBACK = {"GROUP": ...} to the name in `txn-checker --group`')
    return _cached_publisher(configured["GROUP"], configured["BROKER"])
