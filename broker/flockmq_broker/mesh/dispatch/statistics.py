"""Collects the counters of a mesh from its parts, for the device's status and metrics."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.admission.validator import BundleValidator
    from flockmq_broker.mesh.link.peer import PeerStatistics
    from flockmq_broker.mesh.retained.expiry import RetainedExpiry
    from flockmq_broker.mesh.retained.reconcile import Reconciler
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.loss_counts import MessageCount


@dataclass(frozen=True, slots=True)
class MeshStatistics:
    """The counters of a mesh since its start."""

    device: str
    incarnation: int
    joining: bool
    counters: dict[str, int]
    refused_tags: dict[str, int]
    """By reason: the number of bundles refused for their integrity tags, where the sending neighbour is not to
    blame."""
    refused_messages: dict[str, int]
    """By origin: the number of messages that the origin was not permitted to publish."""
    last_refused_message: str
    flights: int
    """Unicast bundles of this device that are not acknowledged yet."""
    streams: int
    missing: dict[str, MessageCount]
    """By origin: how many messages are missing, and are delivered if they turn up."""
    log_bundles: int
    log_bytes: int
    retained: int
    peers: tuple[PeerStatistics, ...]
    differing: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """By neighbour: the topics whose retained values it has lacked for DIFFERENCE_LASTING_MS."""
    ahead: dict[str, bool] = field(default_factory=dict)
    """The retained topics of programs whose stamps are in the future, and for each whether it is deleted. A new write
    to one of them is stamped just above the previous one, so after a network split the latest write may not win."""
    returned: tuple[str, ...] = ()
    """The topics whose old retained values may have reappeared because the fleet has forgotten their deletion."""
    clock_ahead_ms: int = 0
    """By how much the time in use is later than the system's clock, as on a board without a real-time clock."""
    lags: bool = False
    """Whether this device is so short of CPU time that most of its timers run late."""


def collect_statistics(
    state: MeshState,
    validator: BundleValidator,
    reconciler: Reconciler,
    expiry: RetainedExpiry,
    peers: tuple[PeerStatistics, ...],
) -> MeshStatistics:
    """Return the counters since the start."""
    return MeshStatistics(
        device=state.device,
        incarnation=state.origin.incarnation,
        joining=state.startup.is_joining,
        counters={**dict(sorted(state.counters.items())), "wants": state.repair.wants},
        refused_tags=dict(sorted(validator.refused_tags.items())),
        refused_messages=dict(sorted(validator.refused_messages.by_origin.items())),
        last_refused_message=validator.refused_messages.last,
        flights=len(state.flights),
        streams=state.streams.count(),
        missing=state.loss_counts.missing(),
        log_bundles=len(state.log),
        log_bytes=state.log.size_bytes,
        retained=state.retained.live,
        peers=peers,
        differing=reconciler.differing(),
        ahead=expiry.stamped_ahead(),
        returned=state.returned.topics(),
        clock_ahead_ms=state.clock.ahead_of_system_ms,
        lags=state.lag.lags,
    )
