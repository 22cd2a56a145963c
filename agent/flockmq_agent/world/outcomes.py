"""Input and result types of `agent.world.world`."""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple, Protocol

__all__ = ["Applied", "Invalid", "Outcome", "Statistics"]


class Applied(Protocol):
    """A message as the node delivers it.

    Programs may pass messages of their own. These may lack two attributes of `broker.delivered.Delivered` that release
    0.1.0 did not have: `incarnation` (then 0) and `made_ns` (then the present).
    """

    @property
    def origin(self) -> str:
        """The device that published it."""

    @property
    def clock(self) -> int:
        """The hybrid logical clock at the publish."""

    @property
    def rank(self) -> int:
        """The rank from the message header; a deletion has an empty payload without one."""

    @property
    def topic(self) -> str:
        """The topic."""

    @property
    def payload(self) -> bytes:
        """The payload; empty for the deletion of a retained topic."""

    @property
    def rebuild(self) -> bool:
        """Whether it is restored state and no new message. Such a message does not show age or liveness."""


class Outcome(StrEnum):
    """What the world did with a message."""

    APPLIED = "applied"
    STALE = "stale"
    """The world had this message or a newer one."""
    EXPIRED = "expired"
    """An obstacle event that arrived after its expiry."""
    INVALID = "invalid"
    """The payload is not valid for its topic."""
    IGNORED = "ignored"
    """Another site's message, or a topic that the world does not read."""


class Invalid(NamedTuple):
    """The newest invalid payload of a topic class."""

    topic: str
    origin: str
    reason: str
    """One line."""


class Statistics(NamedTuple):
    """Counts since the start."""

    outcomes: Mapping[str, Mapping[Outcome, int]]
    """By topic class."""
    last_invalid: Mapping[str, Invalid]
    """By topic class."""
    evicted: int
    """Topics removed because of a limit in `agent.limits`."""
    kept_topics: int
    fresh_topics: int
    obstacles: int
    """Includes removed obstacles that are still remembered."""
    left_out: Mapping[str, int] = MappingProxyType({})
    """Values of devices that took too much memory, by class and device, such as `inference/lot-1`."""
