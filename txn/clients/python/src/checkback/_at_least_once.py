"""Stands in for the inbox of a handler that has no transaction, so that it shares the dispatcher."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from typing import Any

from ._database import Call, Commit, Database
from ._inbox import BaseInbox, InboxEntry
from ._message import Message
from ._sql import Parameters


class _NoDatabase(Database):
    """A handler that has returned counts as committed and confirmed."""

    needs_confirmation = False

    async def check(self, call: Call) -> None:
        return None

    async def commit(self, call: Call, rows: Sequence[Parameters], handler: Callable[[Any], object]) -> Commit:
        return Commit(await self.commit_once(call, rows, handler), epoch=None)

    async def commit_once(self, call: Call, rows: Sequence[Parameters], handler: Callable[[Any], object]) -> bool:
        await self._call_in_time(call, handler, connection=None)
        return True


class NoInbox(BaseInbox[Any]):
    """Remembers no message, so it skips no duplicate."""

    def __init__(self, group: str, timeout_s: float, *, is_async: bool) -> None:
        self._is_async = is_async
        super().__init__(nullcontext, group, timeout_s=timeout_s)
        self._databases = {None: _NoDatabase(nullcontext, None, timeout_s, is_async)}

    def _entry(self, message: Message) -> InboxEntry:
        return InboxEntry(message, self._databases[None], row={})


def without_connection(handlers: Mapping[str, Callable[[Message], object]]) -> dict[str, Any]:
    def adapt(handler: Callable[[Message], object]) -> Callable[[None, Message], object]:
        if not callable(handler):
            raise TypeError(f"an at-least-once handler is a function of one message, got {type(handler).__name__}")
        return lambda _, message: handler(message)

    return {topic: adapt(handler) for topic, handler in handlers.items()}
