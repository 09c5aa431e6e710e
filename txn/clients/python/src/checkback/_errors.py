"""The errors of this package. Errors of the database driver pass through unchanged."""


class CheckbackError(Exception):
    """The base class of this package's errors."""


class NoTransactionError(CheckbackError):
    """The connection is in autocommit mode, outside a transaction. Nothing was written or sent."""


class SetupError(CheckbackError):
    """The database lacks the checker's tables or the group, or is not durable, supported or the publisher's."""


class SendError(CheckbackError):
    """The half message is invalid, or the broker did not confirm it."""


class TooOldError(CheckbackError):
    """The message's inbox row may have been deleted, so its handler has not run."""
