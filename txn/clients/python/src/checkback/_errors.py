"""The errors of this package. Errors of the database driver pass through unchanged, or are the cause."""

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
