"""The result types of `BrokerNode.statistics` and `Replication.progress`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

if TYPE_CHECKING:
    from flockmq_broker.mesh.dispatch.statistics import MeshStatistics
    from flockmq_broker.mesh.retained_map.quotas import QuotaUsage
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.server.statistics import BridgeStatistics, BrokerStatistics, HubStatistics

_NAMED: Final = 5
"""The maximum number of subscribers named in a description of missed messages. More do not fit on a line."""


class NodeProgress(NamedTuple):
    """A node's replication progress: enough to tell whether two nodes have converged."""

    neighbours: frozenset[str]
    """The neighbours whose links are established at both ends."""
    positions: dict[Stream, Position]
    """For each reliable stream: the position up to which all messages are delivered."""
    retained: int
    """The fingerprint of the retained values."""
    awaits_tick: bool = False
    """Whether messages have arrived that the node's subscribers get only at the next tick."""


class RetainedStatistics(NamedTuple):
    """How full the retained map is, and which values did not fit."""

    shares: tuple[QuotaUsage, ...]
    """Usage of the quotas: for programs, for flockmq itself, for control messages, and for tables."""
    not_retained: int
    """Number of this device's values that did not fit into the retained map."""
    last_not_retained: str
    """The topic of the last value that did not fit into the retained map."""
    gave_way: int
    """Number of values that were discarded when partitions of the fleet merged."""
    crowd: str
    """The most common prefix of users' retained topics, if their quota is nearly used up; otherwise empty."""


class MissedMessages(msgspec.Struct, frozen=True):
    """Messages that the mesh has not brought to this device, and the subscribers that they may have been for."""

    messages: int
    is_exact: bool
    """False if `messages` is a lower bound."""
    subscribers: tuple[str, ...] = ()
    """The clients and bridges whose subscriptions may have matched the missed messages, such as `client panel`."""
    has_more: bool = False
    """Whether there are further subscribers, too many to list."""

    def describe_count(self) -> str:
        """Return the number of messages as text."""
        return f"{self.messages}" if self.is_exact else f"probably at least {self.messages}"

    def describe_subscribers(self) -> str:
        """Return a clause that names the first few subscribers."""
        names, others = ", ".join(self.subscribers[:_NAMED]), len(self.subscribers) - _NAMED
        if self.has_more:
            names = f"{names} and others" if names else "clients that are not listed"
        elif others > 0:
            names += f" and {others} more"
        return (
            f"they may have been for {names}"
            if names
            else "nobody was subscribed to them at QoS 1 or 2"
        )


@dataclass(frozen=True, slots=True)
class NodeStatistics:
    """A node's counters since its start, and its current problems."""

    mesh: MeshStatistics
    broker: BrokerStatistics
    commits: int
    commits_failed: int
    syncs: int
    """Disk syncs that acknowledgements waited for; each covers all turns before it."""
    syncs_failed: int
    store_written_bytes: int
    """What the store has written to the disk, without the file system's overhead."""
    store_problem: str
    """Why nothing can be stored at present; empty if the store works."""
    damaged_files: tuple[str, ...]
    """The paths of damaged state files that are kept."""
    gaps: int
    """How often a stream has moved past missing bundles."""
    missing: dict[str, MissedMessages]
    """By origin: the messages that a stream has moved past, and that have not arrived since."""
    lost: MissedMessages
    """The missing messages that are considered lost for good."""
    last_gap: str
    """Describes the last loss of missing messages."""
    retained: RetainedStatistics
    last_problem: str
    """Describes the last fault of a neighbour or the disk."""
    last_problem_ago_s: float | None
    """Seconds since the last problem; None if there was none."""
    defects: dict[str, str]
    """The exception of each task or flush step that has failed because of a bug, by the name of the task or step."""
    name_problem: str
    """A description of a duplicate node id, with the remedy; empty if there is none."""
    dial_failures: dict[str, str]
    """Why the last attempt failed, for each dialled neighbour without a direct link."""
    closed_links: dict[str, str]
    """Why this device last closed its link to a neighbour, by neighbour, the newest last."""
    outdated_neighbours: dict[str, str]
    """The release of each neighbour that is refused because that release is too old."""
    hubs: tuple[HubStatistics, ...]
    bridges: tuple[BridgeStatistics, ...]
