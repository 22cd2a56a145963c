"""Statistics of the delivery log: backlogs and losses by cursor, for `flockmq status` and the web page."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class CursorKind(StrEnum):
    """The kind of a log cursor. The values are stored."""

    CLIENT = "client"
    BRIDGE = "bridge"
    COPY = "copy"
    """The replica of a neighbour's session."""
    ARRIVING = "arriving"
    """A session, or its replica, that is migrating to this device."""
    PAST = "past"
    """History that `[store] keep` holds for late subscribers; with a name, readings that sensors keep for gateways."""


class LossCause(StrEnum):
    """Why messages were lost."""

    LOG_FULL = "the log was full, and it had the most waiting"
    TOO_OLD = "they were older than its `keep`"
    NOT_STORED = "the disk took nothing more"
    DAMAGED = "a file of the log is damaged or missing"
    SOURCE_LACKS = "it was cut off from their sensor, whose device no longer had them"
    SOURCE_AWAY = "it was cut off from their sensor, whose device did not answer in time"
    REFUSED = "its broker refused them"
    WOULD_RETURN = "the active gateway had missed them, and without MQTT 5 they would come back"
    MEMORY_FULL = "all queues together were full, and its own was the longest"
    TOO_MANY_SESSIONS = "there were too many sessions, and its own was the least used"
    TOO_MANY_FILTERS = "there were too many subscriptions, and it had not returned to its own"
    NO_RIGHTS = "its user was removed, or its certificate revoked"
    EXPIRED = "it stayed away until its session expired"
    CLOCK_AHEAD = "they may have expired early, since the clock was ahead after a reboot"
    PAST_LEFT = "it left before it had all past messages that it had asked for"
    PAST_GONE = "it read past messages so slowly that some were no longer kept"
    NOT_IN_COPY = "its session came from another device, which may not have had all of them"
    STAYED = "its session came from another device, and they must not leave that"
    SUBSCRIPTIONS_LEFT = "its session went on at another device, which may lack subscriptions"


class CursorBacklog(msgspec.Struct, frozen=True):
    """The backlog of one cursor."""

    kind: str
    name: str
    messages: int
    size_bytes: int
    since_ms: int
    """Wall time since which the oldest message has waited; 0: since before the device started."""


class Loss(msgspec.Struct, frozen=True):
    """The messages that one cursor has lost for one cause. The names of the fields are stored."""

    kind: str
    name: str
    messages: int
    """The number of lost messages; 0 if it is unknown."""
    from_ms: int
    """Wall time of the oldest lost message; 0: from before the device started."""
    to_ms: int
    cause: str
    at_ms: int
    """When the most recent of these losses happened."""


class MigrationStatistics(msgspec.Struct, frozen=True):
    """Statistics of the sessions that can migrate to other devices."""

    sessions: int = 0
    copied: int = 0
    """How many of these sessions have a replica, and so survive the loss of this device."""
    keeper: str = ""
    """The replica holder: the neighbour that has these replicas."""
    copies: int = 0
    """Number of replicas that this device holds for neighbours."""
    unmerged: tuple[str, ...] = ()
    """Clients that have a second session on a device that does not answer, as "NAME on DEVICE". The first few."""
    duplicates: tuple[str, ...] = ()
    """Client ids that two live clients use, with the device of the other one, as "NAME on DEVICE". The first few."""


class LogStatistics(msgspec.Struct, frozen=True):
    """The state of a log."""

    size_bytes: int = 0
    bytes_max: int = 0
    waiting: tuple[CursorBacklog, ...] = ()
    """The cursors' backlogs, the largest first."""
    lost: tuple[Loss, ...] = ()
    """The recent losses, the newest first."""
    movable: MigrationStatistics = MigrationStatistics()
