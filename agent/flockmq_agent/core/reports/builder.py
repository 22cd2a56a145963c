"""Builds the report for `flockmq status`, one JSON object, from the statistics of a device's parts."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.core.reports.fields import (
    BridgeStatus,
    HubStatus,
    IdentityState,
    LinkStatus,
    NodeReport,
    QuotaUsage,
    RetainedUse,
    TagsState,
    TimeInUse,
)
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.runtime import wall_ms

if TYPE_CHECKING:
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import NodeStatistics, PeerStatistics, RetainedStatistics
    from flockmq_broker.api.security import CredentialUpdater, Trust

REVOKED_SHOWN: Final = 16
"""Maximum number of revoked devices that the report names. An estimate of how many a person reads."""
CLOCK_SHOWN_MS: Final = 2_000
"""The least difference from the system's clock at which the time in use is reported. The status shows whole seconds."""

QUOTA_NAMES: Final = ("programs", "flockmq", "control", "tables")
"""Names of the quotas for retained values, in the order of `flockmq_broker.mesh.retained_map.quotas`."""
_CLIENT_COUNTERS: Final = (
    "shed",
    "dropped_offline",
    "slow_consumers",
    "shared_ids",
    "malformed",
    "ignored",
    "forbidden",
    "unfit",
    "refused",
    "wills_refused",
    "logins_refused",
    "logins_put_off",
    "subscriptions_refused",
    "connections_refused",
    "handshakes_dropped",
    "timed_out",
)
"""Counters of MQTT clients, from `flockmq_broker.server.statistics`."""


def node_report(statistics: NodeStatistics, uptime_s: float) -> dict[str, Any]:
    """Return the report of a broker and its mesh, with or without an agent."""
    mesh = statistics.mesh
    counters = statistics.broker.counters
    clients = {f"clients_{name}": getattr(counters, name) for name in _CLIENT_COUNTERS}
    report = NodeReport(
        device=mesh.device,
        incarnation=mesh.incarnation,
        uptime_s=round(uptime_s, 1),
        links=[_link(peer) for peer in mesh.peers],
        clients=statistics.broker.clients,
        store_problem=statistics.store_problem,
        damaged_files=statistics.damaged_files,
        last_problem=statistics.last_problem,
        last_problem_ago_s=statistics.last_problem_ago_s,
        time_in_use=_time_in_use(mesh.clock_ahead_ms),
        defects=statistics.defects,
        name_problem=statistics.name_problem,
        missing=statistics.missing,
        lost=statistics.lost,
        last_loss=statistics.last_gap,
        retained=_retained(statistics.retained),
        dial_failures=statistics.dial_failures,
        closed_links=statistics.closed_links,
        outdated_neighbours=statistics.outdated_neighbours,
        hubs=[HubStatus(**hub._asdict()) for hub in statistics.hubs],
        bridges=[BridgeStatus(**bridge._asdict()) for bridge in statistics.bridges],
        refused_tags=mesh.refused_tags,
        refused_messages=mesh.refused_messages,
        last_refused_message=mesh.last_refused_message,
        counters={
            **mesh.counters,
            "retained": mesh.retained,
            "log_bundles": mesh.log_bundles,
            "log_bytes": mesh.log_bytes,
            "commits": statistics.commits,
            "commits_failed": statistics.commits_failed,
            "syncs": statistics.syncs,
            "syncs_failed": statistics.syncs_failed,
            "store_written_bytes": statistics.store_written_bytes,
            "lost_for_good": statistics.lost.messages,
            **clients,
        },
        delivery_log=statistics.broker.log,
        last_slow_client=counters.last_slow_consumer,
        last_dropped=counters.last_dropped_offline,
        last_shared_id=counters.last_shared_id,
        last_client_refused=counters.last_connection_refused,
        last_unfit=counters.last_unfit,
        last_forbidden=counters.last_forbidden,
        last_login_refused=counters.last_login_refused,
        crowds={
            "MQTT sessions": statistics.broker.crowd,
            "MQTT subscriptions": statistics.broker.filter_crowd,
        },
        users=statistics.broker.users,
        users_problem=statistics.broker.users_problem,
    )
    plain: dict[str, Any] = msgspec.to_builtins(report)
    return plain


def _time_in_use(ahead_ms: int) -> TimeInUse | None:
    return TimeInUse(wall_ms() + ahead_ms, ahead_ms) if ahead_ms >= CLOCK_SHOWN_MS else None


def _link(peer: PeerStatistics) -> LinkStatus:
    rtt_ms = None if peer.rtt_ms is None else round(peer.rtt_ms, 2)
    return LinkStatus(
        peer.name,
        rtt_ms,
        peer.established,
        peer.queued_bundles,
        peer.dropped,
        peer.bad_frames,
        peer.use,
    )


def _retained(statistics: RetainedStatistics) -> RetainedUse:
    quotas = {
        name: QuotaUsage(*quota) for name, quota in zip(QUOTA_NAMES, statistics.shares, strict=True)
    }
    return RetainedUse(quotas, *statistics[1:])


def device_report(statistics: NodeStatistics, world: World, uptime_s: float) -> dict[str, Any]:
    """Return the report of a device."""
    snapshot = world.snapshot()
    counted = world.statistics()
    alive = set(snapshot.alive(time.monotonic_ns()))
    report = node_report(statistics, uptime_s)
    report["crowds"]["readings"] = world.readings.dominant_prefix(world.device)
    report["left_out"] = dict(counted.left_out)
    return report | {
        "site": world.site,
        "peers": {name: name in alive for name in sorted(snapshot.peers)},
        "obstacles": len(snapshot.unplaced())
        + sum(floor.count_ids() for floor in snapshot.floors.values()),
        "invalid": {
            name: outcomes[Outcome.INVALID]
            for name, outcomes in counted.outcomes.items()
            if outcomes.get(Outcome.INVALID)
        },
        "last_invalid": "; ".join(
            f"{last.topic} from {last.origin}: {last.reason}"
            for last in counted.last_invalid.values()
        ),
        "models": {},
        "content": {},
        "forecast": None,
        "runtime": None,
        "edge_tpu": None,
        "worker": {},
    }


def identity_report(trust: Trust, credentials: CredentialUpdater) -> IdentityState:
    """Return the state of the device's identity, and how many peers were rejected, by reason."""
    tags = credentials.tag_statistics
    return IdentityState(
        *trust.statistics(),
        tags=TagsState(*tags) if tags is not None else None,
        revoked_devices=sorted(credentials.revoked_devices)[:REVOKED_SHOWN],
        refused_notices=credentials.refused,
        last_refused_notice=credentials.last_refused,
    )
