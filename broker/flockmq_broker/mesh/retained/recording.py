"""Records what has become of retained values outside their map: on the disk, in the log, and as events."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import RecordsEnded
from flockmq_broker.mesh.retained_map.quotas import is_record_topic
from flockmq_broker.mesh.retained_map.retained_map import Proof
from flockmq_broker.mesh.wire.bundle import RELIABLE

if TYPE_CHECKING:
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Header, Message


def store_retained(state: MeshState, topic: str, entry: RetainedEntry) -> None:
    """Store the current value of a topic, and when it expires. Call it after the expiry is scheduled."""
    state.changes.retain(topic, entry)
    if entry.properties and (expires_ns := state.retained.expires_ns(topic)) is not None:
        state.changes.retained_expiries[topic] = state.clock.read(expires_ns)


def store_proofs(state: MeshState, stored: EncodedBundle, messages: list[Message]) -> None:
    """Store a bundle as the proof of its retained value, if neighbours need a proof to accept the value.

    Only bundles with a single message are stored, so that a proof costs no more than its value. Origins put such
    values into bundles of their own (`tables/origin.py`).
    """
    header = stored.header
    if state.authenticator is None or header.messages > 1 or header.lifetime_ms:
        return
    if not state.authenticator.requires_signature(header.lane):
        return
    proof = Proof(stored.head, stored.body)
    for message in messages:
        if message.retained:
            version = (message.rank, message.clock, header.origin)
            if state.retained.prove(message.topic, version, proof):
                state.changes.proofs[message.topic] = proof


def note_values(
    state: MeshState, header: Header, messages: list[Message], bundles: int = 1
) -> None:
    """Tell the log if the `bundles` ending at `header` have only retained values. Merge those into the map first.

    A deletion counts as superseded at once: the retained map passes it on, and its topic may never be used again.
    """
    if not header.lane & RELIABLE or not all(message.retained for message in messages):
        return
    topics = {
        message.topic
        for message in messages
        if message.payload
        and (current := state.retained.get(message.topic)) is not None
        and current.version == (message.rank, message.clock, header.origin)
    }
    state.log.note_values(header.stream, header.position, bundles, topics)
    if header.lifetime_ms:
        for topic in sorted(topics):
            if state.retained.has_expired(topic):
                state.log.expire_value(topic)


def note_ended(state: MeshState, topics: list[str]) -> None:
    """Emit `RecordsEnded` for the table records among topics whose retained values have expired or were evicted."""
    if topics and (records := [topic for topic in topics if is_record_topic(topic)]):
        state.events.append(RecordsEnded(records))
