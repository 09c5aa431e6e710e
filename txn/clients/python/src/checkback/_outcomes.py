"""Decides what a consumer tells the broker about a handler's error. The broker schedules the next delivery."""

from typing import Literal, NamedTuple

from ._errors import PermanentError, RetryAfter, causes, describe

DEFAULT_INVISIBLE_S = 30
# The longest invisible duration that the broker accepts.
MAX_INVISIBLE_S = 12 * 3600
_ORDERED_RETRY_S = 1


class Report(NamedTuple):
    """The arguments of ChangeInvisibleDuration. Without an `outcome`, the message comes again after `duration_s`."""

    outcome: Literal["failed", "later", "permanent"] | None
    duration_s: float
    suspend: bool
    error: BaseException | None

    def headers(self) -> dict[str, str | bytes]:
        headers: dict[str, str | bytes] = {}
        if self.outcome:
            headers["x-checkback-outcome"] = self.outcome
        if self.error is not None:
            headers["x-checkback-error-bin"] = describe(self.error)
        return headers


def report_of(error: BaseException | None, *, ordered: bool, invisible_s: float | None) -> Report:
    """`invisible_s` is None unless the user has set it."""
    duration_s = invisible_s or DEFAULT_INVISIBLE_S
    for cause in causes(error):
        if isinstance(cause, RetryAfter):
            return Report("later", min(max(cause.seconds, 0), MAX_INVISIBLE_S), suspend=True, error=None)
        if isinstance(cause, PermanentError):
            return Report("permanent", duration_s, suspend=False, error=cause)
    if ordered:
        return Report(None, _ORDERED_RETRY_S, suspend=True, error=error)
    return Report("failed" if invisible_s is None else None, duration_s, suspend=False, error=error)


def duration(seconds: float) -> dict[str, int]:
    """Returns the fields of protobuf's Duration."""
    return {"seconds": int(seconds), "nanos": int(seconds % 1 * 10**9)}
