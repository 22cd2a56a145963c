"""What the status, the page and traces learn about guests: the clients of another broker in this process."""

from __future__ import annotations

from typing import NamedTuple, Protocol

__all__ = ["Guest", "GuestSubscription", "Guests"]


class Guest(NamedTuple):
    """One session at the other broker."""

    name: str
    """The client id."""
    who: str
    """Its user and its broker, in words."""
    is_connected: bool
    topics: frozenset[str]
    """The topics on which it has recently published."""
    filters: frozenset[str]
    waiting: int
    """The number of messages that it has not acknowledged."""
    lost: int
    """The number of messages that did not fit into its queue."""


class GuestSubscription(NamedTuple):
    """How a guest subscribes to one topic."""

    qos: int
    refusal: str
    """Why it does not get the fleet's messages on that topic; empty if it does."""


class Guests(Protocol):
    """The other broker's sessions. The methods are called in the node's event loop."""

    def count_connected(self) -> int:
        """Return the number of connected clients."""

    def describe(self) -> list[Guest]:
        """Return the sessions, with or without a connection."""

    async def subscribers(self, topic: str) -> dict[str, GuestSubscription]:
        """Return the subscriptions that match a topic, by the guest's name."""
