"""Who waits for messages and who has lost some, as `flockmq status` and the page show it."""

from __future__ import annotations

from enum import StrEnum

import msgspec

__all__ = ["Cause", "Kind", "LogStatistics", "Loss", "Movable", "Waiting"]


class Kind(StrEnum):
    """What a reader is. The values are stored."""

    CLIENT = "client"
    BRIDGE = "bridge"
    COPY = "copy"
    """Of a neighbour's session."""
    ARRIVING = "arriving"
    """A session, or its copy, that is being fetched."""
    PAST = "past"
    """What `[store] keep` keeps for those who subscribe late; with a name, what sensors keep for gateways."""


class Cause(StrEnum):
    """Why messages were lost."""

    LOG_FULL = "the log was full, and it had the most waiting"
    TOO_OLD = "they were older than its `keep`"
    NOT_STORED = "the disk took nothing more"
    DAMAGED = "a file of the log is damaged or missing"
    SOURCE_LACKS = "it was cut off from their sensor, whose device no longer had them"
    SOURCE_AWAY = "it was cut off from their sensor, whose device did not answer in time"
    MEMORY_FULL = "all queues together were full, and its own was the longest"
    TOO_MANY_SESSIONS = "there were too many sessions, and its own was the least used"
    EXPIRED = "it stayed away until its session expired"
    PAST_LEFT = "it left before it had all past messages that it had asked for"
    PAST_GONE = "it read past messages so slowly that some were no longer kept"
    NOT_IN_COPY = "its session came from another device, which may not have had all of them"
    STAYED = "its session came from another device, and they must not leave that"
    SUBSCRIBED_APART = "it had subscribed at a device that was cut off from its session here"
    SUBSCRIPTIONS_LEFT = "its session went on at another device, which may lack subscriptions"
    UNREACHABLE = "no device with its session answered, so it began a new one"


class Waiting(msgspec.Struct, frozen=True):
    """The messages that wait for one reader."""

    kind: str
    name: str
    messages: int
    size_bytes: int
    since_ms: int
    """Wall time since which the oldest one waits; 0: since before the device started."""


class Loss(msgspec.Struct, frozen=True):
    """The messages that one reader has lost for one cause. The names of the fields are stored."""

    kind: str
    name: str
    messages: int
    """0: nobody knows how many."""
    from_ms: int
    """Wall time from which they are; 0: from before the device started."""
    to_ms: int
    cause: str
    at_ms: int
    """When the last of them was lost."""


class Movable(msgspec.Struct, frozen=True):
    """The sessions that can move to other devices."""

    sessions: int = 0
    copied: int = 0
    """Those of them that have a copy, and so outlast this device."""
    keeper: str = ""
    """The neighbour with these copies."""
    copies: int = 0
    """What this device keeps for neighbours."""


class LogStatistics(msgspec.Struct, frozen=True):
    """The state of a log."""

    size_bytes: int = 0
    bytes_max: int = 0
    waiting: tuple[Waiting, ...] = ()
    """Those with the most messages first."""
    lost: tuple[Loss, ...] = ()
    """The latest first."""
    movable: Movable = Movable()
