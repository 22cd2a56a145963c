"""The world's counters: merges the versions of each device's share, and sums the shares of all devices.

A *share* is what one device has added to one counter (`crdt/shares.py`). The mesh retains only the newest message on
`count/{device}/{name}`. After a disk was replaced or restored, that message may supersede one with counts that it
lacks. So the world joins every version of a share that it has seen. Devices also retain such *superseded shares* on
`outdone-count/`, so that a device that joins later gets the same total; `fleet/telemetry/counters.py` publishes them.

A share that lists no starts comes from a user's program or from a release up to 0.7.0. It replaces all earlier
versions instead of joining them, and so does a deletion.

If shares have resets (`crdt/resets.py`), the total is the newest reset's, plus what none of them replaces.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import reduce
from typing import Final

from msgspec.structs import replace

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.messages import Count
from flockmq_agent.contract.typed_names import name_behind
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.maps import JoinMap
from flockmq_agent.world.crdt.resets import Mark, replaced_by
from flockmq_agent.world.crdt.shares import Share
from flockmq_agent.world.replicas import counter_of, replica_name, share_of
from flockmq_agent.world.view import Key, View

__all__ = ["Counts", "KnownShares", "newest_setter", "total_of"]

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


def newest_setter(shares: Mapping[str, Share]) -> str:
    """Return the device with the newest reset among the shares of a counter; empty if there is no reset."""
    resets = [(share.reset.clock, device) for device, share in shares.items() if share.reset]
    return max(resets, default=(0, ""))[1]


def total_of(shares: Mapping[str, Share]) -> int:
    """Return the total of a counter from its shares by device."""
    total = sum(ups - downs for ups, downs in (each.sums for each in shares.values()))
    setter = newest_setter(shares)
    marks: dict[str, list[Mark]] = {}
    for device, share in shares.items():
        if share.reset is not None:
            total += share.reset.total if device == setter else 0
            for mark in share.reset.seen:
                marks.setdefault(mark.device, []).append(mark)
    for device in marks.keys() & shares.keys():
        total -= replaced_by(marks[device], shares[device].mark(device))
    return total


class Counts:
    """The counters of one world. Keys are (device, id), with the id in the topic; the reducer bounds their number.

    Args:
        totals: Receives the total of each counter, by its name.
    """

    def __init__(self, totals: View[str, int]) -> None:
        self._totals = totals
        self._counters: JoinMap[PnCounter] = JoinMap()
        self._shares: dict[Key, KnownShares] = {}
        self._joined: dict[str, dict[str, Share]] = {}
        """By id and device: the joined shares that count."""
        self._names: dict[str, str] = {}
        """The names behind derived ids."""
        self.with_resets: set[str] = set()
        """The ids of the counters that have been set."""
        self.unsettled: dict[Key, KnownShares] = {}
        """The shares that need repair: their newest message is incomplete, or superseded shares are still retained."""

    def counter(self, name: str) -> PnCounter:
        """Return the additions to a counter, joined over all devices. They include the difference of each `set`."""
        return self._counters.get(name) or PnCounter()

    def share(self, key: Key) -> Share:
        """Return all that a device is known to have counted."""
        return self._shares[key].joined if key in self._shares else Share()

    def shares(self, counter: str) -> Mapping[str, Share]:
        """Return the shares of the counter with this id, by device."""
        return self._joined.get(counter, {})

    def written_by(self, device: str) -> list[str]:
        """Return the ids of the counters that have a share of a device."""
        return [counter for counter, shares in self._joined.items() if device in shares]

    def name_of(self, counter: str) -> str:
        """Return the name of the counter with this id."""
        return self._names.get(counter, counter)

    def set_newest(self, key: Key, message: Count | None, clock: int) -> None:
        """Apply the newest message on a device's topic; None for a deletion, or with `clock` 0 for an eviction."""
        known = self._shares.setdefault(key, KnownShares())
        known.message, counter = message, key[1]
        name = name_behind(counter, message and message.typed_name)
        if name != counter and counter not in self._names:
            self._totals.set(counter, None)
            self._names[counter] = name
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
            versions = (known.joined, seen, *known.superseded.values())
            known.joined = reduce(Share.join, versions).fold(REPLICAS_MAX)
        else:
            known.joined = known.newest
        is_whole = known.joined.sums == known.newest.sums
        if is_whole and known.joined.reset != known.newest.reset:
            # Each reset changes the sums, so the newest message has the last one, unless an earlier release wrote it.
            known.joined = replace(known.joined, reset=known.newest.reset)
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
        shares = self._joined.setdefault(name, {})
        if replica is None:
            shares.pop(device, None)
        else:
            shares[device] = known.joined
        if known.joined.reset is not None:
            self.with_resets.add(name)
        self._show(name)

    def _show(self, counter: str) -> None:
        if counter in self.with_resets and not newest_setter(self._joined[counter]):
            self.with_resets.remove(counter)
        if (joined := self._counters.get(counter)) is None:
            del self._joined[counter]
            self._totals.set(self._names.pop(counter, counter), None)
            return
        total = total_of(self._joined[counter]) if counter in self.with_resets else joined.value
        self._totals.set(self.name_of(counter), max(-_TOTAL_MAX, min(total, _TOTAL_MAX)))
