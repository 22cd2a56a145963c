"""The world's counters: merges the versions of each device's share, and sums the shares of all devices.

A *share* is what one device has added to one counter (`crdt/shares.py`). The mesh retains only the newest message on
`count/{device}/{name}`. After a disk was replaced or restored, that message may supersede one with counts that it
lacks. So the world joins every version of a share that it has seen. Devices also retain such *superseded shares* on
`outdone-count/`, so that a device that joins later gets the same total; `fleet/telemetry/counters.py` publishes them.

A share that lists no starts comes from a user's program or from a release up to 0.7.0. It replaces all earlier
versions instead of joining them, and so does a deletion.
"""

from dataclasses import dataclass, field
from functools import reduce
from typing import Final

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.messages import Count
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.maps import JoinMap
from flockmq_agent.world.crdt.shares import Share
from flockmq_agent.world.replicas import counter_of, replica_name, share_of
from flockmq_agent.world.view import Key, View

__all__ = ["Counts", "KnownShares"]

_TOTAL_MAX: Final = 2**63 - 1
"""Totals are clamped to this value, as JSON writers refuse larger ones. Only a misbehaving program reaches it."""


@dataclass(slots=True)
class KnownShares:
    """What is known of one device's share of one counter."""

    message: Count | None = None
    """The newest message on the device's topic."""
    newest: Share = field(default_factory=Share)
    """The share in that message."""
    superseded: dict[str, Share] = field(default_factory=dict)
    """The superseded shares on `outdone-count/`, by the id in their topic."""
    joined: Share = field(default_factory=Share)
    """The join of all versions. The counter's total uses this one."""

    @property
    def is_retained(self) -> bool:
        """Whether the retained values alone give the same sums, so that a new device would agree."""
        return reduce(Share.join, self.superseded.values(), self.newest).sums == self.joined.sums


class Counts:
    """The counters of one world. Keys are (device, name); the reducer bounds their number.

    Args:
        totals: Receives the total of each counter.
    """

    def __init__(self, totals: View[str, int]) -> None:
        self._totals = totals
        self._counters: JoinMap[PnCounter] = JoinMap()
        self._shares: dict[Key, KnownShares] = {}
        self.unsettled: dict[Key, KnownShares] = {}
        """The shares that need repair: their newest message is incomplete, or superseded shares are still retained."""

    def counter(self, name: str) -> PnCounter:
        """Return a counter, joined over all devices."""
        return self._counters.get(name) or PnCounter()

    def share(self, key: Key) -> Share:
        """Return all that a device is known to have counted."""
        return self._shares[key].joined if key in self._shares else Share()

    def number_of(self, device: str) -> int:
        """Return how many counters have a share of a device."""
        return sum(key[0] == device and bool(each.message) for key, each in self._shares.items())

    def set_newest(self, key: Key, message: Count | None, clock: int) -> None:
        """Apply the newest message on a device's topic; None for a deletion, or with `clock` 0 for an eviction."""
        known = self._shares.setdefault(key, KnownShares())
        known.message = message
        known.newest = Share(clock) if message is None else share_of(message, clock)
        self._update(key, known.newest)

    def add_older(self, key: Key, message: Count, clock: int) -> None:
        """Join a message that is older than the newest one on its topic."""
        if key in self._shares:
            self._update(key, share_of(message, clock))

    def set_superseded(self, key: Key, share_id: str, message: Count | None) -> None:
        """Apply a superseded share from `outdone-count/`; None for its deletion."""
        superseded = self._shares.setdefault(key, KnownShares()).superseded
        if message is None:
            superseded.pop(share_id, None)
        else:
            superseded[share_id] = share_of(message, 0)
        self._update(key, Share())

    def _update(self, key: Key, seen: Share) -> None:
        (device, name), known = key, self._shares[key]
        if known.newest.starts:
            shares = (known.joined, seen, *known.superseded.values())
            known.joined = reduce(Share.join, shares).fold(REPLICAS_MAX)
        else:
            known.joined = known.newest
        is_whole = known.joined.sums == known.newest.sums
        if is_whole and not known.superseded:
            self.unsettled.pop(key, None)
        else:
            self.unsettled[key] = known
        replica = None if known.message is None else counter_of(device, known.message)
        if not is_whole:
            replica = PnCounter.of({replica_name(device, 0): known.joined.sums})
        self._counters.put(name, device, replica)
        if known.message is None and not (known.superseded or known.newest.folded_until):
            del self._shares[key]
        joined = self._counters.get(name)
        total = None if joined is None else max(-_TOTAL_MAX, min(joined.value, _TOTAL_MAX))
        self._totals.set(name, total)
