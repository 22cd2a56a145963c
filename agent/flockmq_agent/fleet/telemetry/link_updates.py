"""Decides which link states to publish, and which stale link topics to delete.

A link's state is published when the link goes up or down, when its round-trip time has changed by half or more, and
every REFRESH_S. The link topics of a device that has been silent for FORGET_S are deleted by the live device with the
lowest name or, failing that, a little later by the next. A device also deletes its own topics for links that have been
down for FORGET_S. A device that returns publishes its links again.

This module does no I/O: the time is an argument, and the world provides the published states.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.api.node import PeerStatistics

REFRESH_S: Final = 60.0
"""Interval at which link states are republished. They have QoS 0, so this bounds the effect of a lost one."""
FORGET_S: Final = 3_600.0
"""Age at which link topics are deleted; a device that is switched off for lunch still shows as missing. An estimate."""
NEXT_S: Final = 30.0
"""Stagger between the devices that may delete stale topics. An estimate."""
LOST_S: Final = 30.0
"""A link that was up before this device restarted counts as down if it has not come up again within this time."""
RTT_FACTOR: Final = 1.5
RTT_MS_MIN: Final = 5.0
"""A round-trip time counts as changed only if it differs both by `RTT_FACTOR` and by `RTT_MS_MIN`, because it varies by
milliseconds on a busy computer."""

Key = tuple[str, str]
"""(device, neighbour)."""


class LinkState(NamedTuple):
    """The state of a link to a neighbour."""

    peer: str
    state: Literal["up", "down"]
    rtt_ms: float | None


class LinkUpdates:
    """Decides which link topics one device publishes and deletes."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._published: dict[str, tuple[LinkState, float]] = {}
        """By neighbour: the state last published, and when."""

    def changes(
        self, peers: Iterable[PeerStatistics], world: Snapshot, now_s: float
    ) -> list[LinkState]:
        """Return the link states to publish now."""
        links = [
            LinkState(peer.name, "up" if peer.established else "down", peer.rtt_ms)
            for peer in peers
        ]
        linked = {link.peer for link in links}
        links += [
            LinkState(peer, "down", None)
            for (device, peer), heard in world.links.items()
            if device == self._device and peer not in linked and heard.message.state == "up"
            if now_s - heard.heard_ns / 1e9 >= LOST_S
        ]
        changed = [link for link in links if self._has_changed(link, world, now_s)]
        self._published = {
            peer: published for peer, published in self._published.items() if peer in linked
        }
        self._published |= {link.peer: (link, now_s) for link in changed}
        return changed

    def _has_changed(self, link: LinkState, world: Snapshot, now_s: float) -> bool:
        # The world's state may have become `down` since the entry in `_published`.
        stored_link = world.links.get((self._device, link.peer))
        if (
            link.peer not in self._published
            or stored_link is None
            or stored_link.message.state != link.state
        ):
            return True
        published, at_s = self._published[link.peer]
        if now_s - at_s >= REFRESH_S:
            return True
        if published.rtt_ms is None or link.rtt_ms is None:
            return published.rtt_ms is not link.rtt_ms
        less, more = sorted((published.rtt_ms, link.rtt_ms))
        return more - less >= RTT_MS_MIN and more >= less * RTT_FACTOR

    def stale(self, world: Snapshot, now_ns: int) -> list[Key]:
        """Return the link topics to delete now, as (device, neighbour)."""
        alive = {*world.alive(now_ns), self._device}
        delay_s = FORGET_S + NEXT_S * sorted(alive).index(self._device)
        links = []
        for (device, peer), heard in world.links.items():
            if device == self._device:
                old = heard.message.state == "down" and _age_s(heard.heard_ns, now_ns) >= FORGET_S
            else:
                liveness = world.peers.get(device)
                last_ns = max(heard.heard_ns, liveness.heard_ns if liveness is not None else 0)
                old = device not in alive and _age_s(last_ns, now_ns) >= delay_s
            if old:
                links.append((device, peer))
        return links


def _age_s(then_ns: int, now_ns: int) -> float:
    return (now_ns - then_ns) / 1e9
