"""The errors of this package. Errors of the database driver pass through unchanged, or are the cause."""

import logging
from collections import deque

# A few messages are enough to find the code that lost them.
_MAX_LOGGED_MESSAGES = 10

UNFINISHED_PUBLISH = (
    "this transaction cannot commit, because a publish in it has failed, was cancelled or lacks `await`: roll it back"
)


class CheckbackError(Exception):
    """The base class of this package's errors."""


class BrokerUnreachableError(CheckbackError):
    """No broker has responded, so none has rejected the request."""


class DatabaseUnavailableError(CheckbackError):
    """The inbox could not write or read its own row, which is no fault of the message. Wait and try again."""


class NoTransactionError(CheckbackError):
    """The connection is in autocommit mode, outside a transaction. Nothing was written or sent."""


class SetupError(CheckbackError):
    """The database lacks the checker's tables or the group, or is not durable, supported or unambiguous."""


class SendError(CheckbackError):
    """The half message is invalid, or the broker did not confirm it."""


class TooOldError(CheckbackError):
    """The message's inbox row may have been deleted, so its handler has not run."""


class UncommittedMessages(deque[str]):
    """The names of an open transaction's messages. A commit or an explicit rollback must clear them."""

    def __init__(self) -> None:
        super().__init__(maxlen=_MAX_LOGGED_MESSAGES)

    def log(self) -> None:
        while self:
            logging.getLogger("checkback").error(
                "%s is not published, because its transaction was closed without a commit or a rollback: "
                "call `publish` before `commit()`, and `rollback()` after an error",
                self.popleft(),
            )

    __del__ = log
