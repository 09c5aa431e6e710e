"""Received messages, and the outbox row of an outgoing one."""

import json
import re
import zlib
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field, is_dataclass, replace
from datetime import date, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, ClassVar, Protocol, TypeVar, cast
from uuid import UUID

from . import _telemetry
from ._sql import Parameters

T = TypeVar("T")


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _PydanticModel(Protocol):
    def model_dump_json(self) -> str: ...


Body = bytes | str | dict[str, Any] | list[Any] | _Dataclass | _PydanticModel

DELAY_PROPERTY = "CHECKBACK_DELAY_MS"
_MILLISECOND = timedelta(milliseconds=1)
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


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
    order_key: str | None = None

    @property
    def idempotency_key(self) -> str:
        """A key that all deliveries of this message share, in every language. Pass it to a partner."""
        # Apache's Java client may reuse an id for another message.
        names = "\n".join([self.topic, self.tag or "", " ".join(self.keys)])
        return f"{self.id}-{fingerprint(names, self.body):08x}"

    def decode(self, kind: type[T]) -> T:
        """Reads the JSON body as a Pydantic model, a dataclass or any other type that Pydantic knows.

        Raises `pydantic.ValidationError`, which is a ValueError.
        """
        return cast(T, _adapter(cast(Hashable, kind)).validate_json(self.body))


def fingerprint(keys: str, body: bytes) -> int:
    """The checksum that the SQL contract defines. Spaces separate the keys."""
    if not keys:
        return zlib.crc32(body)
    checksums = sorted({zlib.crc32(key.encode()) for key in keys.split(" ") if key})
    return zlib.crc32(b"".join(checksum.to_bytes(4, "big") for checksum in checksums), zlib.crc32(body))


def without_delay(message: Message) -> Message:
    """A handler may publish the message's properties again, and `publish` rejects a reserved one."""
    if DELAY_PROPERTY not in message.properties:
        return message
    hidden = (DELAY_PROPERTY, "CHECKBACK_WAITED_MS")
    properties = {name: value for name, value in message.properties.items() if name not in hidden}
    return replace(message, properties=properties)


def outbox_row(
    group: str,
    topic: str,
    body: Body,
    tag: str | None,
    keys: str | Iterable[str],
    properties: Mapping[str, str] | None,
    delay: timedelta,
    order_key: str | None,
) -> Parameters:
    """Raises ValueError or TypeError for a mistake that the table's constraints cannot see."""
    keys = tuple(keys) if isinstance(keys, Iterable) and not isinstance(keys, str) else (keys,)
    properties = _telemetry.with_current_context(properties or {})
    _require_text("a key", *keys)
    _require_text("a property", *properties, *properties.values())
    if tag is not None:
        _require_text("tag", tag)
    if order_key is not None:
        _require_text("order_key", order_key)
    if tag and "|" in tag:
        raise ValueError(f"the tag {tag!r} must not contain |")
    for key in keys:
        # The table stores all keys in one column, separated by spaces.
        if " " in key:
            raise ValueError(f"the key {key!r} must not contain a space")
    for name in properties:
        if name.startswith("CHECKBACK_"):
            raise ValueError(f"the property {name} is reserved")
    if not isinstance(delay, timedelta) or delay < timedelta():
        raise ValueError(f"the delay must be a timedelta that is not negative, got {delay!r}")
    return {
        "group": group,
        "topic": topic,
        "body": encode(body),
        "tag": tag,
        "keys": " ".join(keys) or None,
        "properties": _JSON.encode(properties) if properties else None,
        # It is rounded up, so that no delay ends early.
        "delay_ms": -(-delay // _MILLISECOND) or None,
        "order_key": order_key,
    }


def _require_text(name: str, *values: object) -> None:
    for value in values:
        if not isinstance(value, str) or not value.strip() or _CONTROL_CHARACTER.search(value):
            raise ValueError(f"{name} must be a non-blank str without control characters: {value!r}")


def _to_json_string(value: object) -> str:
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Decimal | UUID):
        return str(value)
    raise TypeError(f"a JSON body cannot contain a value of type {type(value).__name__}")


_JSON = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), default=_to_json_string)


@lru_cache
def _adapter(kind: Any) -> Any:
    # A service without such bodies does not load Pydantic.
    from pydantic import TypeAdapter

    return TypeAdapter(kind)


def encode(body: Body) -> bytes:
    if is_dataclass(body) or hasattr(body, "model_dump_json"):
        # `decode` expects a field under its alias.
        return bytes(_adapter(cast(Hashable, type(body))).dump_json(body, by_alias=True))
    if isinstance(body, dict | list):
        body = _JSON.encode(body)
    if not isinstance(body, bytes | str):
        raise TypeError(f"a body is bytes, str, dict, list, a dataclass or a Pydantic model, got {type(body).__name__}")
    return body.encode() if isinstance(body, str) else body
