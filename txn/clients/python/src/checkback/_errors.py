"""The errors of this package. Errors of the database driver pass through unchanged, or are the cause."""

import math
import traceback
from collections.abc import Iterator

# A chain of causes can be a cycle.
_MAX_CAUSES = 10
# The broker keeps this much of a handler's error.
_MAX_ERROR_BYTES = 1024


class CheckbackError(Exception):
    """The base class of this package's errors."""


class BrokerRejectionError(CheckbackError):
    """The broker will reject the same request again, until somebody changes a user, a topic or a group."""


class BrokerUnreachableError(CheckbackError):
    """No broker has responded, so none has rejected the request."""


class DatabaseUnavailableError(CheckbackError):
    """The inbox cannot commit or confirm its row, which is no fault of the message. Wait and try again."""


class HandlerTimeoutError(CheckbackError):
    """The handler has run for longer than `timeout_s`."""


class NoTransactionError(CheckbackError):
    """The connection is in autocommit mode, outside a transaction. Nothing was written."""


class PermanentError(CheckbackError):
    """A handler raises this if no retry can help. Its message becomes a dead letter at once."""


class RetryAfter(CheckbackError):
    """A handler raises this to get its message again after `seconds`, which are clamped to between 0 and 12 hours.

    That uses no attempt and logs no error. The later messages of its order key wait.
    """

    def __init__(self, seconds: float) -> None:
        if math.isnan(seconds):
            raise ValueError("RetryAfter needs a number of seconds, got nan")
        super().__init__(seconds)
        self.seconds = seconds


class SetupError(CheckbackError):
    """The database, its connection or the call is set up in a way that cannot work. The message says what to change."""


class TooOldError(CheckbackError):
    """The message's inbox row may have been deleted, so its handler has not run."""


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yields the error, and then each one that it was raised `from`."""
    for _ in range(_MAX_CAUSES):
        if error is None:
            return
        yield error
        error = error.__cause__


def describe(error: BaseException) -> bytes:
    """Returns the error's type and message. The broker replaces a character that the limit has cut."""
    # Unlike `str`, this does not raise if the error's `__str__` does.
    text = "".join(traceback.format_exception_only(type(error), error))
    return text.strip().encode(errors="replace")[:_MAX_ERROR_BYTES]
