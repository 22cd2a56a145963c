"""The metrics of a device's node: links, mesh, store, MQTT clients, bridges and hubs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.features.http.metrics.families import count, counts, gauge, gauges
from flockmq_agent.core.reports.builder import QUOTA_NAMES

if TYPE_CHECKING:
    from flockmq.features.http.metrics.families import Families
    from flockmq_broker.api.node import NodeStatistics, PeerStatistics
    from flockmq_broker.api.security import Trust

_DROPPED: Final = {
    "slow subscriber": "shed",
    "absent subscriber": "dropped_offline",
    "larger than the client accepts": "too_long_for_client",
    "device full": "refused",
    "forbidden topic": "forbidden",
    "reserved topic": "ignored",
    "too long or invalid": "unfit",
}
"""For dropped messages of MQTT clients: maps each `reason` label to a counter of `flockmq_broker.server.statistics`."""
_REFUSED: Final = {
    "too many connections": "connections_refused",
    "too many handshakes": "handshakes_dropped",
    "wrong login": "logins_refused",
    "too many logins": "logins_put_off",
    "wills too long": "wills_refused",
    "timed out": "timed_out",
    "malformed": "malformed",
    "reads too slowly": "slow_consumers",
    "not stored": "not_committed",
}
"""For refused or disconnected clients: maps each `reason` label to a counter of `flockmq_broker.server.statistics`."""


def node_metrics(node: NodeStatistics) -> Families:
    """Return the metrics of a node's statistics."""
    yield from _links(node.mesh.peers, set(node.dial_failures))
    yield from _mesh(node)
    yield from _mqtt(node)
    bridges, hubs = node.bridges, node.hubs
    yield gauges(
        "bridge_connected",
        "1 if this device is connected to the bridged broker",
        "bridge",
        {bridge.name: bridge.state != "away" for bridge in bridges},
    )
    yield gauges(
        "bridge_active",
        "1 if this device is the one that passes messages on",
        "bridge",
        {bridge.name: bridge.state == "active" for bridge in bridges},
    )
    yield gauges(
        "bridge_waiting_messages",
        "Messages that the bridged broker has not acknowledged",
        "bridge",
        {bridge.name: bridge.waiting for bridge in bridges},
    )
    yield counts(
        "bridge_events",
        "What a bridge has counted, by kind",
        "bridge event",
        {(bridge.name, event): n for bridge in bridges for event, n in bridge.counters.items()},
    )
    yield gauges(
        "hub_connected",
        "1 if this device is connected to the hub",
        "hub",
        {hub.name: hub.connected for hub in hubs},
    )
    yield counts(
        "hub_events",
        "What a hub's connection has counted, by kind",
        "hub event",
        {(hub.name, event): n for hub in hubs for event, n in hub.counters.items()},
    )


def _links(peers: tuple[PeerStatistics, ...], failing: set[str]) -> Families:
    up: dict[str, float] = dict.fromkeys(failing, 0)
    up |= {peer.name: peer.established for peer in peers}
    yield gauges(
        "link_up",
        "1 if there is a link to the neighbour, 0 while connecting fails",
        "neighbour",
        up,
    )
    yield gauges(
        "link_round_trip_seconds",
        "Round trip to the neighbour",
        "neighbour",
        {peer.name: peer.rtt_ms / 1000 for peer in peers if peer.rtt_ms is not None},
    )
    yield gauges(
        "link_queued_bytes",
        "Bytes queued for the neighbour",
        "neighbour",
        {peer.name: peer.queued_bytes for peer in peers},
    )
    received = {peer.name: peer.bytes_in for peer in peers}
    yield counts("link_received_bytes", "Bytes from the neighbour", "neighbour", received)
    sent = {peer.name: peer.bytes_out for peer in peers}
    yield counts("link_sent_bytes", "Bytes to the neighbour", "neighbour", sent)
    dropped = {peer.name: peer.dropped for peer in peers}
    yield counts(
        "link_dropped_bundles",
        "Batches of messages that found the queue full",
        "neighbour",
        dropped,
    )
    stalls = {peer.name: peer.suspensions for peer in peers}
    yield counts(
        "link_suspensions", "How often the neighbour accepted nothing for 2 s", "neighbour", stalls
    )


def _mesh(node: NodeStatistics) -> Families:
    mesh = node.mesh
    yield count("losses", "Gaps in the messages that no device could fill", node.gaps)
    yield counts("mesh_events", "What the mesh has counted, by kind", "event", mesh.counters)
    yield counts(
        "refused_bundles",
        "Batches of messages whose authentication failed, by reason",
        "reason",
        mesh.refused_tags,
    )
    yield gauge("relay_log_bytes", "Messages kept for devices that missed them", mesh.log_bytes)
    used = {
        name: max(share.topics / share.topics_max, share.size_bytes / share.bytes_max)
        for name, share in zip(QUOTA_NAMES, node.retained.shares, strict=True)
    }
    yield gauges("retained_used_ratio", "Space used by retained values, by owner", "owner", used)
    yield count(
        "retained_refused",
        "Values of this device that found no room to be retained",
        node.retained.not_retained,
    )
    yield gauge("store_failing", "1 if nothing can be stored", bool(node.store_problem))
    yield count(
        "store_written_bytes",
        "Bytes that the store has written to the disk, without the file system's overhead",
        node.store_written_bytes,
    )
    failures = {"commit": node.commits_failed, "sync": node.syncs_failed}
    yield counts("store_failures", "Failed writes, by kind", "operation", failures)


def _mqtt(node: NodeStatistics) -> Families:
    broker, counters = node.broker, node.broker.counters
    yield gauge("mqtt_connections", "Open MQTT connections, links included", broker.connections)
    yield gauge("mqtt_sessions", "MQTT sessions, those of absent clients included", broker.sessions)
    yield gauge("mqtt_subscriptions", "Topic filters of all sessions", broker.subscriptions)
    yield count("mqtt_received_messages", "Messages from MQTT clients", counters.messages_in)
    yield count("mqtt_sent_messages", "Messages to MQTT clients", counters.messages_out)
    dropped = {reason: getattr(counters, field) for reason, field in _DROPPED.items()}
    yield counts("mqtt_dropped_messages", "Dropped messages, by reason", "reason", dropped)
    refused = {reason: getattr(counters, field) for reason, field in _REFUSED.items()}
    yield counts(
        "mqtt_refused_clients", "Refused or disconnected clients, by reason", "reason", refused
    )


def identity_metrics(trust: Trust | None) -> Families:
    """Return the metrics of certificate expiry and of refused TLS connections."""
    yield gauge(
        "certificate_expiry_timestamp_seconds",
        "When the device's certificate expires, in seconds since 1970",
        None if trust is None else trust.certificate.not_after_ms / 1000,
    )
    yield gauge(
        "expiring_certificates",
        "Certificates that need to be renewed, as far as this device knows",
        None if trust is None else len(trust.expiring()),
    )
    refused = {} if trust is None else trust.statistics().refused
    yield counts("refused_certificates", "Refused TLS connections, by reason", "reason", refused)
