"""Publishes a message if and only if a database transaction commits, and handles each received message once."""

from . import _client_import  # noqa: F401  # It must run before any other module imports the official client.
from ._broker import Broker
from ._consumer import Consumer
from ._errors import CheckbackError, DatabaseUnavailableError, NoTransactionError, SendError, SetupError, TooOldError
from ._inbox import Inbox, Message
from ._publisher import Publisher

__all__ = [
    "Broker",
    "CheckbackError",
    "Consumer",
    "DatabaseUnavailableError",
    "Inbox",
    "Message",
    "NoTransactionError",
    "Publisher",
    "SendError",
    "SetupError",
    "TooOldError",
]
