"""Received and outgoing messages, and the validation that needs no broker."""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import date, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from . import _trace

Body = bytes | str | dict[str, Any] | list[Any]

DELAY_PROPERTY = "CHECKBACK_DELAY_MS"
_MAX_ORDER_KEY_BYTES = 128


@dataclass(frozen=True)
class Message:
    """A received message. Its `id` and `topic` are the same in every delivery.

    `born_ms` is when it was sent. Without that time, the inbox cannot reject a message that it has forgotten.
    """

    id: str
    topic: str
    body: bytes
    tag: str | None = None
    keys: tuple[str, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict)
    delivery_attempt: int = 1
    born_ms: int = 0


@dataclass(frozen=True)
class OutgoingMessage:
    """The validated arguments of `publish`. The properties include the trace context."""

    topic: str
    body: bytes
    tag: str | None
    keys: tuple[str, ...]
    properties: Mapping[str, str]
    delay: timedelta
    order_key: str | None


def new_message(
    topic: str,
    body: Body,
    tag: str | None = None,
    keys: str | Iterable[str] = (),
    properties: Mapping[str, str] | None = None,
    delay: timedelta = timedelta(),
    order_key: str | None = None,
) -> OutgoingMessage:
    """Validates the arguments of `publish`. Raises ValueError or TypeError for an invalid one."""
    keys = tuple(keys) if isinstance(keys, Iterable) and not isinstance(keys, str) else (keys,)
    properties = _trace.with_current_context(properties or {})
    _require_text("a key", *keys)
    _require_text("a property", *properties, *properties.values())
    if tag is not None:
        _require_text("tag", tag)
    if order_key is not None:
        _require_text("order_key", order_key)
    if not re.fullmatch(r"[A-Za-z0-9%|_-]{1,127}", topic):
        raise ValueError("a topic has 1 to 127 letters, digits, %, |, _ and -")
    if tag and "|" in tag:
        raise ValueError(f"the tag {tag!r} must not contain |")
    for key in keys:
        # The broker stores all keys in one property, separated by spaces.
        if " " in key:
            raise ValueError(f"the key {key!r} must not contain a space")
    for name in properties:
        if name.startswith("CHECKBACK_"):
            raise ValueError(f"the property {name} is reserved")
    if not isinstance(delay, timedelta) or delay < timedelta():
        raise ValueError(f"the delay must be a timedelta that is not negative, got {delay!r}")
    if order_key and delay:
        raise ValueError("a message cannot have both a delay and an order key")
    if order_key and len(order_key.encode()) > _MAX_ORDER_KEY_BYTES:
        raise ValueError(f"the order key must take at most {_MAX_ORDER_KEY_BYTES} bytes")
    return OutgoingMessage(topic, _encode(body), tag, keys, properties, delay, order_key)


def _require_text(name: str, *values: object) -> None:
    for value in values:
        if not isinstance(value, str) or not value.strip() or re.search(r"[\x00-\x1f\x7f-\x9f]", value):
            raise ValueError(f"{name} must be a non-blank str without control characters: {value!r}")


def _to_json_string(value: object) -> str:
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Decimal | UUID):
        return str(value)
    raise TypeError(f"a JSON body cannot contain a value of type {type(value).__name__}")


def _encode(body: Body) -> bytes:
    if isinstance(body, dict | list):
        body = json.dumps(body, allow_nan=False, ensure_ascii=False, separators=(",", ":"), default=_to_json_string)
    if not isinstance(body, bytes | str):
        raise TypeError(f"the body must be bytes, str, dict or list, got {type(body).__name__}")
    if not body:
        raise ValueError("the body must not be empty")
    return body.encode() if isinstance(body, str) else body
