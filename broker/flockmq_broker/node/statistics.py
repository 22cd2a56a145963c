"""The result types of `Node.statistics` and `Node.progress`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from flockmq_broker.bridge.connection import BridgeStatistics
    from flockmq_broker.bridge.hubs.hub import HubStatistics
    from flockmq_broker.mesh.retained.retained_map import ShareUsage
    from flockmq_broker.mesh.state import MeshStatistics
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.server.statistics import BrokerStatistics

__all__ = ["NodeProgress", "NodeStatistics", "RetainedStatistics"]


class NodeProgress(NamedTuple):
    """A node's replication progress: enough to tell whether two nodes have converged."""

    neighbours: frozenset[str]
    """The neighbours whose links are established at both ends."""
    positions: dict[Stream, Position]
    """For each reliable stream: the position up to which all messages are delivered."""
    retained: int
    """The fingerprint of the retained values."""


class RetainedStatistics(NamedTuple):
    """How full the retained map is, and which values did not fit."""

    shares: tuple[ShareUsage, ShareUsage, ShareUsage]
    """Usage of the three quotas: for programs, for flockmq itself, and for control messages."""
    not_retained: int
    """Number of this device's values that did not fit."""
    last_not_retained: str
    """The topic of the last value that did not fit."""
    gave_way: int
    """Number of values that were discarded when partitions of the fleet merged."""
    crowd: str
    """The prefix that most topics of programs share, if their quota is nearly used up; otherwise empty."""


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
    store_problem: str
    """Why nothing can be stored at present; empty if the store works."""
    damaged_files: tuple[str, ...]
    """The paths of damaged state files that are kept."""
    gaps: int
    """How often a stream has moved past missing bundles. `mesh.missing` counts those that have not turned up since."""
    lost_bundles: int
    """Missing bundles that were given up, each with one or more messages."""
    last_gap: str
    """Describes the last such loss."""
    retained: RetainedStatistics
    last_problem: str
    """Describes the last fault of a neighbour or the disk."""
    last_problem_ago_s: float | None
    """Seconds since the last problem; None if there was none."""
    defects: dict[str, str]
    """By task or step of a turn that has failed because of a bug: its exception."""
    name_problem: str
    """A description of a duplicate node id, with the remedy; empty if there is none."""
    dial_failures: dict[str, str]
    """Why the last attempt failed, for each dialled neighbour without a direct link."""
    closed_links: dict[str, str]
    """Why this device last closed its link to a neighbour, by neighbour, the newest last."""
    hubs: tuple[HubStatistics, ...]
    bridges: tuple[BridgeStatistics, ...]
