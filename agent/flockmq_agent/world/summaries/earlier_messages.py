"""Lists the messages behind a world whose age matters, so that a recording can begin with the same state."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq_agent.contract.messages import decode
from flockmq_agent.contract.payloads.floor import TrackReport
from flockmq_agent.contract.recording import NEWEST_TOPIC, PAYLOAD_BYTES_MAX, EarlierMessage
from flockmq_agent.world.views.view import Heard
from flockmq_broker.api.node import MS
from flockmq_broker.api.topics import classify, parse, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.reducer import World


def earlier_messages(world: World, topic_filter: str, now_ns: int) -> list[tuple[str, bytes, int]]:
    """Return topic, payload and QoS of the list, if the filter is NEWEST_TOPIC and the list fits into a message."""
    if topic_filter != NEWEST_TOPIC:
        return []
    payload = msgspec.json.encode(
        [
            EarlierMessage(topic, payload.decode(errors="replace"), max(0, now_ns - at_ns) // MS)
            for topic, payload, at_ns in _newest(world)
        ]
    )
    return [(NEWEST_TOPIC, payload, 0)] if len(payload) <= PAYLOAD_BYTES_MAX else []


def _newest(world: World) -> Iterator[tuple[str, bytes, int]]:
    """Yield the topic and the payload of each message, and the time from which its age counts."""
    store = world.store
    for topic, entry in store.best_effort.items():
        if classify(topic).name == "heartbeat":
            if peer := world.liveness.peers.get(parse(topic)["device"]):
                yield topic, entry.register.payload, peer.heard_ns
        elif isinstance(heard := world.view_item(topic)[1], Heard):
            yield topic, entry.register.payload, heard.published_ns
    # The weight of a scan or an obstacle begins with its expiry.
    for topic, entry in store.track_reports.items():
        report = decode("tracks", entry.register.payload)
        assert isinstance(report, TrackReport)
        yield topic, entry.register.payload, entry.weight[0] - report.ttl_ms * MS
    for topic, register in world.revocation.trusted_obstacles():
        if newest := world.obstacle_event(topic):
            event, expires_ns = newest
            yield topic, register.payload, expires_ns - event.ttl_ms * MS
    # Searched ground is retained, but a subscriber with MQTT 3.1.1 cannot tell its age.
    for tiles in world.floor_state.searched.by_frame.values():
        for (device, name), shared in tiles.items():
            topic = topic_names.floor_topic(site=world.site, device=device, name=name)
            if stored := store.retained.get(topic):
                yield topic, stored.payload, shared.published_ns
