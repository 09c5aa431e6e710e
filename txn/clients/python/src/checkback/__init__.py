"""Publishes a message if and only if a database transaction commits, and handles each received message once."""

from ._broker import Broker
from ._consumer import AsyncConsumer, Consumer
from ._errors import CheckbackError, DatabaseUnavailableError, NoTransactionError, SendError, SetupError, TooOldError
from ._inbox import AsyncInbox, Inbox
from ._message import Message, OutgoingMessage
from ._publisher import AsyncPublisher, Publisher

__all__ = [
    "AsyncConsumer",
    "AsyncInbox",
    "AsyncPublisher",
    "Broker",
    "CheckbackError",
    "Consumer",
    "DatabaseUnavailableError",
    "Inbox",
    "Message",
    "NoTransactionError",
    "OutgoingMessage",
    "Publisher",
    "SendError",
    "SetupError",
    "TooOldError",
]
