"""Lets the sync and async APIs share code: coroutines that never suspend on a synchronous connection."""

from collections.abc import Coroutine
from inspect import isawaitable
from typing import Any, TypeVar, cast

T = TypeVar("T")


def run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs the coroutine in the calling thread, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    coroutine.close()
    raise AssertionError("the synchronous API awaits nothing that suspends")


async def resolve(result: Any) -> Any:
    """Returns the result of a method that has a synchronous and an asynchronous form."""
    return await result if isawaitable(result) else result
