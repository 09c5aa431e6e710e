"""A received message on its way to the handler, and the orders in which those of one receive may run."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from ._message import Message

# The queue for an ordered consumer, and otherwise the order key. Messages without a scope wait for no other.
Scope = int | str | None


@dataclass(eq=False)
class Delivery:
    """The deliveries of one `scope` run in their order. A postponed message returns without using an attempt."""

    message: Message
    scope: Scope
    outcome: Literal["handled", "duplicate", "failed", "postponed"] = "postponed"
    error: BaseException | None = None
    return_delay_s: float = 1
    has_started: bool = False
    # The consumer has returned the message before its turn.
    is_withdrawn: bool = False

    @property
    def is_finished(self) -> bool:
        return self.outcome in ("handled", "duplicate")


def sort_by_shard(deliveries: list[Delivery], shard_of: Callable[[Delivery], int]) -> list[Delivery]:
    """Puts the deliveries of each shard together, except where that would swap two of one scope."""
    places: dict[Delivery, tuple[int, int]] = {}
    last_places: dict[Scope, tuple[int, int]] = {}
    for delivery in deliveries:
        shard = shard_of(delivery)
        turn, last_shard = last_places.get(delivery.scope, (0, shard))
        places[delivery] = (turn if shard == last_shard else turn + 1, shard)
        if delivery.scope is not None:
            last_places[delivery.scope] = places[delivery]
    return sorted(deliveries, key=lambda delivery: places[delivery])


def repeated_and_successors(deliveries: list[Delivery]) -> list[Delivery]:
    """Returns the deliveries that have come again, and the later ones of their scopes."""
    found = []
    scopes: set[Scope] = set()
    for delivery in deliveries:
        if delivery.message.delivery_attempt > 1 or delivery.scope in scopes:
            found.append(delivery)
            if delivery.scope is not None:
                scopes.add(delivery.scope)
    return found
