"""What `Node.statistics` and `Node.progress` return."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from flockmq_broker.bridge.connection import BridgeStatistics
    from flockmq_broker.bridge.hubs.hub import HubStatistics
    from flockmq_broker.mesh.retained.retained_map import Share
    from flockmq_broker.mesh.state import MeshStatistics
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.server.statistics import BrokerStatistics

__all__ = ["NodeStatistics", "Progress", "RetainedStatistics"]


class Progress(NamedTuple):
    """How far a node has come: enough to tell whether two agree."""

    neighbours: frozenset[str]
    """Those whose links are up at both ends."""
    positions: dict[Stream, Position]
    """In each stream of kept messages: up to which all are delivered."""
    retained: int
    """The fingerprint of the retained values."""


class RetainedStatistics(NamedTuple):
    """How full the retained map is, and which values did not fit."""

    shares: tuple[Share, Share, Share]
    """Of programs, of flockmq itself, and of control messages."""
    not_retained: int
    """Values of this device that did not fit."""
    last_not_retained: str
    """The topic of the last of them."""
    gave_way: int
    """Values that were dropped when parts of the fleet were joined."""
    crowd: str
    """Who has most topics of programs, if these are nearly full."""


@dataclass(frozen=True, slots=True)
class NodeStatistics:
    """What a node has counted since its start."""

    mesh: MeshStatistics
    broker: BrokerStatistics
    commits: int
    commits_failed: int
    syncs: int
    """Disk syncs that acknowledgements waited for; each covers all turns before it."""
    syncs_failed: int
    store_problem: str
    """Why nothing can be stored now; empty: it can."""
    damaged_files: tuple[str, ...]
    """The paths of damaged state files that are kept."""
    gaps: int
    """Losses that no neighbour could repair."""
    last_gap: str
    """Describes the last of them."""
    retained: RetainedStatistics
    last_problem: str
    """Describes the last fault of a neighbour or the disk."""
    last_problem_ago_s: float | None
    """Seconds since it was; None if there was none."""
    name_problem: str
    """Says that another device has this one's name, and what to do; empty if there is none."""
    dial_failures: dict[str, str]
    """Why the last attempt failed, by neighbour that is dialled and has no direct link."""
    closed_links: dict[str, str]
    """Why this device last closed its link to a neighbour, by neighbour, the newest last."""
    hubs: tuple[HubStatistics, ...]
    bridges: tuple[BridgeStatistics, ...]
