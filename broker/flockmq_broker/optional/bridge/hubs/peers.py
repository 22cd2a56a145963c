"""Peer selection at a hub: chooses which of the announced devices are offered a session.

A device can have 64 links. If each offered a session to all others, the first 65 at a hub would be linked among
themselves and have no capacity for any other device. So each device chooses a few peers, as it does among discovered
devices (flockmq_broker/server/links/topology.py), and accepts the offers of devices that choose it. Its successor on
the ring is always chosen, which keeps the graph connected.

All devices must use the same hub. A device that does not answer is marked as away, and another is chosen in addition.
Times are monotonic. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_broker.server.links.topology import Candidate, Topology

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from random import Random

CHOSEN: Final = 7
"""Number of devices chosen at random, besides the successor on the ring. Up to eight devices are thus fully linked, and
in larger fleets each has about 16 links. The value is an estimate."""
KNOWN_MAX: Final = 2_048
"""Maximum number of remembered devices, at about 200 bytes each."""
FORGET_S: Final = 35.0
"""A device without a session is forgotten this long after its last announcement."""
AWAY_S: Final = 3.0
"""How long a device may leave offers unanswered. The value is an estimate."""
AWAY_FORGET_S: Final = 60.0
"""How long until a device that left offers unanswered is tried again. The value is an estimate."""


@dataclass(slots=True, eq=False)
class _PeerRecord:
    """A device that has announced itself."""

    seen_s: float
    asked_s: float | None = None
    """Since when offers to the peer are unanswered; None if no offer is outstanding."""
    away_until_s: float = 0.0


class HubPeers:
    """The announced devices at one hub.

    Args:
        device: This device's id.
        random: Source of the random choices.
    """

    def __init__(self, device: str, random: Random) -> None:
        self._topology = Topology(device, "nearest", random, near=CHOSEN, far=0)
        self._records: dict[str, _PeerRecord] = {}
        self.chosen: frozenset[str] = frozenset()
        """The devices to offer a session."""

    def __contains__(self, peer: str) -> bool:
        return peer in self._records

    def __iter__(self) -> Iterator[str]:
        return iter(self._records)

    def note(self, peer: str, now_s: float) -> bool:
        """Record activity of a device. Return False if it is new and the table is full."""
        record = self._records.get(peer)
        if record is not None:
            record.seen_s = now_s
        elif len(self._records) < KNOWN_MAX:
            self._records[peer] = _PeerRecord(now_s)
        return peer in self._records

    def forget_absent(self, linked: Collection[str], now_s: float) -> list[str]:
        """Forget the devices that have been silent for too long, and return them."""
        absent = [
            peer
            for peer, record in self._records.items()
            if now_s - record.seen_s > FORGET_S and peer not in linked
        ]
        for peer in absent:
            del self._records[peer]
        return absent

    def choose(self, linked: Collection[str], now_s: float) -> frozenset[str]:
        """Update `chosen`. Returns the devices that were released: their sessions are to be closed."""
        before = self.chosen
        for peer in before & self._records.keys():
            record = self._records[peer]
            if peer in linked:
                record.asked_s, record.away_until_s = None, 0.0
            elif record.asked_s is None:
                record.asked_s = now_s
            elif now_s - record.asked_s >= AWAY_S:
                record.away_until_s = now_s + AWAY_FORGET_S
        candidates = [
            Candidate(peer, away=record.away_until_s > now_s)
            for peer, record in self._records.items()
        ]
        self.chosen = self._topology.choose(candidates, linked, int(now_s * 1e9))
        for peer in before - self.chosen:
            if (left := self._records.get(peer)) is not None:
                left.asked_s = None
        return before - self.chosen
