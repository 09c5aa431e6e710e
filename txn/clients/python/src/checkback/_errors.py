"""The errors of this package. Errors of the database driver pass through unchanged, or are the cause."""


class CheckbackError(Exception):
    """The base class of this package's errors."""


class BrokerUnreachableError(CheckbackError):
    """No broker has responded, so none has rejected the request."""


class DatabaseUnavailableError(CheckbackError):
    """The inbox cannot commit or confirm its row, which is no fault of the message. Wait and try again."""


class NoTransactionError(CheckbackError):
    """The connection is in autocommit mode, outside a transaction. Nothing was written."""


class SetupError(CheckbackError):
    """The database, its connection or the call is set up in a way that cannot work. The message says what to change."""


class TooOldError(CheckbackError):
    """The message's inbox row may have been deleted, so its handler has not run."""
