"""Input and result types of `reducer.py`."""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple, Protocol


class Applied(Protocol):
    """A message to apply to the world, as the node delivers it.

    Programs may pass their own message objects. These may lack two attributes of `Delivered` that
    release 0.1.0 did not have: `incarnation` (default 0) and `published_ns` (default: the current time).
    """

    @property
    def origin(self) -> str:
        """The device that published the message."""

    @property
    def clock(self) -> int:
        """The hybrid logical clock when the message was published."""

    @property
    def rank(self) -> int:
        """The rank from the message header, which a deletion needs because its empty payload carries no rank."""

    @property
    def topic(self) -> str:
        """The topic."""

    @property
    def payload(self) -> bytes:
        """The payload; empty for the deletion of a retained topic."""

    @property
    def rebuild(self) -> bool:
        """Whether the message is restored state rather than new. Such a message says nothing about age or liveness."""


class Outcome(StrEnum):
    """The result of applying a message to the world."""

    APPLIED = "applied"
    DELETED = "deleted"
    """An empty message has deleted a reading, so there is no value to act on."""
    STALE = "stale"
    """The world already had this message or a newer one."""
    EXPIRED = "expired"
    """An obstacle event that arrived after its expiry."""
    INVALID = "invalid"
    """The payload is not valid for its topic."""
    FAILED = "failed"
    """A reading has nothing but NaN or infinity, so the previous one stays and grows old."""
    IGNORED = "ignored"
    """Another site's message, or a topic that the world does not read."""


class Invalid(NamedTuple):
    """The newest invalid payload of a topic class."""

    topic: str
    origin: str
    reason: str
    """Why the payload is invalid, in one line."""


class Statistics(NamedTuple):
    """The world's counters since the device started."""

    outcomes: Mapping[str, Mapping[Outcome, int]]
    """The number of messages with each outcome, by topic class."""
    last_invalid: Mapping[str, Invalid]
    """The newest invalid payload, by topic class."""
    evicted: int
    """The number of topics evicted because of a limit in `contract/limits.py`."""
    kept_topics: int
    fresh_topics: int
    obstacles: int
    """The number of obstacles, including removed ones that are still remembered."""
    left_out: Mapping[str, int] = MappingProxyType({})
    """The number of values dropped because a device exceeded its memory quota, by class and device, such as
    `inference/lot-1`."""
