"""What the reducer reports: the outcome of each message, and its statistics."""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple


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
    """The number of retained topics, including deleted ones."""
    fresh_topics: int
    """The number of best-effort topics."""
    obstacles: int
    """The number of obstacles, including removed ones that are still remembered."""
    left_out: Mapping[str, int] = MappingProxyType({})
    """The number of values dropped because a device exceeded its memory quota, by class and device, such as
    `inference/lot-1`."""
