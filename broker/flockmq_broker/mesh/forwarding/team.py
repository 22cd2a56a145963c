"""Sends heartbeats and samples as datagrams while the whole mesh is one *team*, so that they wake no robot.

A device counts an origin as a *member* if it can wait for that origin's datagrams, and its bundles arrive too. If all
neighbours are members, the device's interests carry the *team hash* of their names and its own. When all members send
the same one, each of them hears every other, and no link leads out of the team.

A new neighbour, a lost link, a silent robot or lost datagrams change the hash, and the links take over again.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.datagram_channel import DATAGRAM_BYTES_MAX
from flockmq_broker.mesh.link.shared_frames import is_heartbeat
from flockmq_broker.mesh.tables.arrivals import DISTRUST_MS, OUTAGE_MS
from flockmq_broker.mesh.tables.interests import TOPICS_MAX
from flockmq_broker.mesh.wire.bundle import TELEMETRY_PRIORITY
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.values import LatestValues, is_latest_value

if TYPE_CHECKING:
    from flockmq_broker.mesh.forwarding.datagram_sender import DatagramSender
    from flockmq_broker.mesh.forwarding.muting import Muting
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message

CONNECTED_MS: Final = 7_000
"""How long a bundle of telemetry shows that links lead to its origin. Each device sends its resources every 5 s.
Without this proof, a robot that no stop can reach would seem alive for as long as its datagrams arrive."""
RENEWED_MS: Final = 2_000
"""How long a member's interest shows that it listens. It is renewed every 1.5 s. So a member that can no longer say
that it has left misses at most two heartbeats."""
PAYLOAD_BYTES_MAX: Final = DATAGRAM_BYTES_MAX // 4
"""Larger samples take the links. Those of a pose and a result share a datagram with the heartbeat, and must fit."""


class _Origin:
    """An origin whose datagrams have come without an outage since `first_ns`."""

    __slots__ = ("connected_until_ns", "first_ns", "heard_ns", "lost_ns")

    def __init__(self, now_ns: int) -> None:
        self.first_ns = self.heard_ns = now_ns
        self.lost_ns = -DISTRUST_MS * MS
        """When a datagram was last found to be lost."""
        self.connected_until_ns = 0
        """Until when links are known to lead to the origin."""


class Team:
    """This device's view of its team."""

    def __init__(self, state: MeshState, muting: Muting, sender: DatagramSender) -> None:
        self._state, self._muting, self._sender = state, muting, sender
        self._origins: dict[str, _Origin] = {}
        self._lossy_until_ns = 0
        self._members: tuple[str, ...] = ()
        """In alphabetical order; empty while a neighbour is no member."""
        self.hash = 0
        """The hash that this device adds to its interests; 0 if it has no team."""
        self.telemetry: LatestValues | None = None
        """This turn's heartbeat and samples of telemetry. They count as published when the oldest was."""

    def on_datagram(self, name: str, now_ns: int, missed: int) -> None:
        """Note an origin's values, before which `missed` datagrams were lost.

        A single loss costs at most one heartbeat, and ends no team. A second one within DISTRUST_MS does.
        """
        if (origin := self._origins.get(name)) is None:
            origin = self._origins[name] = _Origin(now_ns)
        origin.heard_ns = now_ns
        if missed:
            if missed > 1 or now_ns - origin.lost_ns < DISTRUST_MS * MS:
                self._lossy_until_ns = now_ns + DISTRUST_MS * MS
            origin.lost_ns = now_ns
        if self.hash and (peer := self._state.peers.get(name)) is not None:
            peer.on_datagram(now_ns)

    def on_bundle(self, name: str, now_ns: int) -> None:
        """Note that a link has brought an origin's current telemetry."""
        if (origin := self._origins.get(name)) is not None:
            origin.connected_until_ns = now_ns + CONNECTED_MS * MS

    def on_link_change(self) -> None:
        """Leave the team until links have brought each member's telemetry again."""
        self._origins.clear()
        self._members, self.hash = (), 0

    def review(self, now_ns: int) -> None:
        """Find the members and the hash anew."""
        interests, peers = self._state.interests, self._state.peers
        self._origins = {
            name: origin
            for name, origin in self._origins.items()
            if now_ns - origin.heard_ns < OUTAGE_MS * MS
        }
        members = {
            name
            for name, origin in self._origins.items()
            if now_ns < origin.connected_until_ns
            and origin.heard_ns - origin.first_ns >= OUTAGE_MS * MS  # slow poses never get this far
            and interests.are_patient(name)
            and 0 < len(interests.topics(name)) < TOPICS_MAX
        }
        has_team = peers and peers.keys() <= members and now_ns >= self._lossy_until_ns
        self._members = tuple(sorted(members)) if has_team else ()
        self.hash = _hash_of(self._state.device, self._members) if has_team else 0

    def hash_for(self, origin: str) -> int:
        """Return the hash to add to the interest in an origin; 0 if that is no member."""
        return self.hash if origin in self._members else 0

    def carries(self, lane: int, messages: list[Message], now_ns: int) -> bool:
        """Return whether datagrams to the team take own messages to all devices, so that they need no bundle.

        That holds for heartbeats, and for samples that no link needs. A sample of a track report tells distant
        devices when to ask for the others, and must not be lost. So all members must get the others already.
        """
        if not (self.hash and self._all_want(self.hash, now_ns)):
            return False
        for message in messages:
            if not is_latest_value(message) or len(message.payload) > PAYLOAD_BYTES_MAX:
                return False
            topic_hash = text_hash(message.topic)
            if not (is_heartbeat(message) or self._muting.is_muted_by_all(topic_hash)):
                return False
            if lane >> 1 != TELEMETRY_PRIORITY and not self._all_want(topic_hash, now_ns):
                return False
        return True

    def offer(self, lane: int, values: LatestValues, now_ns: int) -> None:
        """Send values that the team `carries`. Telemetry waits for `send_telemetry`, and shares one datagram."""
        if lane >> 1 != TELEMETRY_PRIORITY:
            self._sender.offer_to_team(values, self.hash, now_ns)
        elif (before := self.telemetry) is None:
            self.telemetry = values
        else:
            messages = before.messages + values.messages
            published_ns = min(before.published_ns, values.published_ns)
            self.telemetry = LatestValues(values.incarnation, messages, published_ns)

    def send_telemetry(self, now_ns: int) -> None:
        """Send the telemetry that has been offered in this turn."""
        if self.telemetry is not None:
            self._sender.offer_to_team(self.telemetry, self.hash, now_ns)
            self.telemetry = None

    def _all_want(self, topic_hash: int, now_ns: int) -> bool:
        since_ns = now_ns - RENEWED_MS * MS
        return self._sender.subscribers(topic_hash, since_ns).issuperset(self._members)


@lru_cache(8)
def _hash_of(device: str, members: tuple[str, ...]) -> int:
    """Return a hash that is no topic's, since a topic cannot contain a null character."""
    return text_hash("\0".join(sorted((device, *members))))
