"""The inbox row of a message, as the SQL contract defines it."""

import re
import time
from collections.abc import Callable
from functools import lru_cache
from hashlib import sha256

from ._errors import CheckbackError
from ._message import DELAY_PROPERTY, Message, fingerprint
from ._sql import Parameters

BusinessKey = Callable[[Message], str]

# The width of message_id on MySQL.
_MAX_IDENTITY_BYTES = 1024
_MAX_BIGINT = 2**63 - 1
_HEXADECIMAL_ID = re.compile(r"[0-9A-Fa-f]{32,}")
_DELAY = re.compile(r"\+?0*([0-9]{1,19})")


def inbox_row(group: str, message: Message, business_key: BusinessKey | None) -> Parameters:
    checksum = fingerprint(" ".join(message.keys), message.body)
    identity = f"{message.id}#{checksum:08x}".encode()
    key = (business_key(message) or "").encode() if business_key else identity
    if not key or not message.id:
        raise CheckbackError(f"message {message.id!r} of {message.topic} has no id or no key for the inbox")
    if len(identity) > _MAX_IDENTITY_BYTES:
        raise CheckbackError(
            f"the id and its fingerprint take {len(identity)} bytes, the limit is {_MAX_IDENTITY_BYTES}"
        )
    now_ms = time.time_ns() // 1_000_000
    return {
        "subscription_id": _subscription_id(group, message.topic),
        "now_ms": now_ms,
        "born_ms": _born_ms_with_delay(message) or now_ms,
        "row_key": _row_key(group, message, key, is_identity=key == identity),
        "message_id": None if key == identity else identity,
    }


@lru_cache
def _subscription_id(group: str, topic: str) -> int:
    hashes = sha256(group.encode()).digest()[:4] + sha256(topic.encode()).digest()[:4]
    return int.from_bytes(hashes, "big") & _MAX_BIGINT


def _row_key(group: str, message: Message, key: bytes, *, is_identity: bool) -> bytes:
    digest = sha256(_encoded_names(group, message.topic, message.tag) + _with_length(key)).digest()
    if is_identity and _HEXADECIMAL_ID.fullmatch(message.id):
        # The id's time and counter keep the rows roughly in time order. The ids of gRPC clients have 34 digits.
        digits = message.id[18:26] + message.id[30:] if len(message.id) == 34 else message.id[-12:]
        return bytes.fromhex(digits) + digest[:9]
    return b"\xff" + key[:32] + digest[:16]


@lru_cache
def _encoded_names(group: str, topic: str, tag: str | None) -> bytes:
    return b"".join(_with_length(name.encode()) for name in (group, topic, tag or ""))


def _with_length(part: bytes) -> bytes:
    return len(part).to_bytes(4, "big") + part


def _born_ms_with_delay(message: Message) -> int:
    """Returns 0 if the message has no born time."""
    if message.born_ms <= 0:
        return 0
    delay = _DELAY.fullmatch(message.properties.get(DELAY_PROPERTY, ""))
    if not delay or int(delay[1]) > _MAX_BIGINT:
        return message.born_ms
    return min(message.born_ms + int(delay[1]), _MAX_BIGINT)
