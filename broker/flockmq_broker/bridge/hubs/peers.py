"""Chooses which of the devices that announce themselves at a hub are offered a session; no I/O.

A device has room for 64 links. If each offered a session to all others, the first 65 at a hub would be linked among
themselves and have no room for any other device. So each chooses a few, as it does among discovered devices
(flockmq_broker/server/links/topology.py), and accepts the offers of those that choose it. The next one on the circle is
always among them, which keeps the graph in one piece.

All devices must use the same hub. One that does not answer counts as away, and another one is chosen as well. Times are
monotonic.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.server.links.topology import Candidate, Topology

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from random import Random

__all__ = ["HubPeers"]

CHOSEN: Final = 7
"""Devices that are chosen at random, besides the next one on the circle. So up to eight devices are all linked, and of
more each has about 16 links. Guess."""
KNOWN_MAX: Final = 2_048
"""Devices that are remembered, at about 200 bytes each."""
FORGET_S: Final = 35.0
"""When a device without a session is forgotten after its last announcement."""
AWAY_S: Final = 3.0
"""How long a device may leave offers unanswered. Guess."""
AWAY_FORGET_S: Final = 60.0
"""When a device that left them unanswered is tried again. Guess."""


class _Known:
    """A device that has announced itself."""

    __slots__ = ("asked_s", "away_until_s", "seen_s")

    def __init__(self, seen_s: float) -> None:
        self.seen_s = seen_s
        self.asked_s: float | None = None
        """Since when it has left offers unanswered; None: it has not."""
        self.away_until_s = 0.0


class HubPeers:
    """The devices at one hub.

    Args:
        device: This device's id.
        random: Chooses among them.
    """

    def __init__(self, device: str, random: Random) -> None:
        self._topology = Topology(device, "nearest", random, near=CHOSEN, far=0)
        self._known: dict[str, _Known] = {}
        self.chosen: frozenset[str] = frozenset()
        """The devices to offer a session."""

    def __contains__(self, peer: str) -> bool:
        return peer in self._known

    def __iter__(self) -> Iterator[str]:
        return iter(self._known)

    def note(self, peer: str, now_s: float) -> bool:
        """Note a sign of life. Returns False if there is no room for another device."""
        known = self._known.get(peer)
        if known is not None:
            known.seen_s = now_s
        elif len(self._known) < KNOWN_MAX:
            self._known[peer] = _Known(now_s)
        return peer in self._known

    def forget_absent(self, linked: Collection[str], now_s: float) -> list[str]:
        """Forget the devices that have been silent for too long, and return them."""
        absent = [
            peer
            for peer, known in self._known.items()
            if now_s - known.seen_s > FORGET_S and peer not in linked
        ]
        for peer in absent:
            del self._known[peer]
        return absent

    def choose(self, linked: Collection[str], now_s: float) -> frozenset[str]:
        """Update `chosen`. Returns the devices that were released: their sessions are to be closed."""
        before = self.chosen
        for peer in before & self._known.keys():
            known = self._known[peer]
            if peer in linked:
                known.asked_s, known.away_until_s = None, 0.0
            elif known.asked_s is None:
                known.asked_s = now_s
            elif now_s - known.asked_s >= AWAY_S:
                known.away_until_s = now_s + AWAY_FORGET_S
        candidates = [
            Candidate(peer, away=known.away_until_s > now_s) for peer, known in self._known.items()
        ]
        self.chosen = self._topology.choose(candidates, linked, int(now_s * 1e9))
        for peer in before - self.chosen:
            if (left := self._known.get(peer)) is not None:
                left.asked_s = None
        return before - self.chosen
