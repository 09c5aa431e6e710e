"""Tag expressions, and the rule that a process has one for each group and topic."""

import os
import threading
from collections.abc import Collection, Mapping
from functools import lru_cache

from ._errors import CheckbackError, SetupError

# One expression for all topics, or one for each topic that has a filter.
Tags = str | Mapping[str, str]

_lock = threading.Lock()
# The filters of each open consumer. A forked child inherits them, but not their consumers.
_open_filters: dict[object, tuple[tuple[int, str, str], Mapping[str, str]]] = {}


def expressions_by_topic(tags: Tags, topics: Collection[str]) -> dict[str, str]:
    given = dict.fromkeys(topics, tags) if isinstance(tags, str) else tags
    if not isinstance(given, Mapping) or not all(isinstance(expression, str) for expression in given.values()):
        raise TypeError(f'tags must be a str such as "paid || refunded", or map topics to one, got {tags!r}')
    if unknown := sorted(set(given).difference(topics)):
        raise ValueError(f"tags names the topics {unknown}, which have no handler")
    return {topic: given.get(topic, "").strip() or "*" for topic in topics}


def require_selected(expression: str, tag: str | None) -> None:
    """A retry may come from a member of the group that had other tags."""
    tags = _parse(expression)
    if tags and tag not in tags:
        raise CheckbackError(
            f"the message has the tag {tag!r}, but this consumer subscribes to {expression!r}: "
            "run a consumer of the group with that tag"
        )


def register_filters(owner: object, address: str, group: str, expressions: Mapping[str, str]) -> None:
    """Rejects a second filter for a group and topic. Whichever consumer ran alone could skip the other's messages."""
    member = (os.getpid(), address, group)
    with _lock:
        for other_member, others in _open_filters.values():
            for topic in others.keys() & expressions.keys():
                if other_member == member and _parse(others[topic]) != _parse(expressions[topic]):
                    raise SetupError(
                        f"another consumer of group {group} has the different tags {others[topic]!r} for topic "
                        f"{topic}: use one consumer for all tags, or different groups"
                    )
        _open_filters[owner] = (member, expressions)


def unregister_filters(owner: object) -> None:
    with _lock:
        _open_filters.pop(owner, None)


@lru_cache
def _parse(expression: str) -> frozenset[str]:
    """Reads the expression as the broker does. No tags means all messages."""
    return frozenset() if expression.strip() == "*" else frozenset(map(str.strip, expression.split("||"))) - {""}
