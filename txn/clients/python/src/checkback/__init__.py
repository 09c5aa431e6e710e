"""Publishes a message if and only if a database transaction commits, and handles each received message once."""

from ._broker import Broker
from ._consumer import AsyncAtLeastOnceConsumer, AsyncConsumer, AtLeastOnceConsumer, Consumer
from ._errors import (
    CheckbackError,
    DatabaseUnavailableError,
    NoTransactionError,
    PermanentError,
    RetryAfter,
    SetupError,
    TooOldError,
)
from ._inbox import AsyncInbox, BatchHandler, Inbox
from ._message import Message
from ._publisher import AsyncPublisher, Publisher

__all__ = [
    "AsyncAtLeastOnceConsumer",
    "AsyncConsumer",
    "AsyncInbox",
    "AsyncPublisher",
    "AtLeastOnceConsumer",
    "BatchHandler",
    "Broker",
    "CheckbackError",
    "Consumer",
    "DatabaseUnavailableError",
    "Inbox",
    "Message",
    "NoTransactionError",
    "PermanentError",
    "Publisher",
    "RetryAfter",
    "SetupError",
    "TooOldError",
]
