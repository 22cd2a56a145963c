"""Counters: the world merges the versions of each device's contribution, and sums those of all devices.

A *contribution* is what one device has added to one counter (`crdt/contributions.py`). The mesh retains only the newest
message on `count/{device}/{name}`. After a disk was replaced or restored, that message may supersede one with counts
that it lacks. So the world joins every version of a contribution that it has seen. Devices also retain such *superseded
contributions* on `outdone-count/`, so that a device that joins later gets the same total; `operations/counters.py`
publishes them.

A contribution that lists no starts comes from a user's program or from a release up to 0.7.0. It replaces all earlier
versions instead of joining them, and so does a deletion.

If contributions have resets (`crdt/resets.py`), the total is the newest reset's, plus what none of them replaces.

The path `count/NAME` is not among a `SharedKind`'s `paths`. Rules and models follow a total message by message, like a
reading, so the row `count` of `CLASSES` declares it.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import reduce
from typing import Annotated, Any, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import AMOUNT_MAX, COUNT_MAX, REPLICAS_MAX
from flockmq_agent.contract.messages import Count, SupersededCount
from flockmq_agent.contract.operations import (
    Form,
    read_free_form,
    read_number,
    read_struct,
    read_typed,
)
from flockmq_agent.contract.payloads.counters import CountReset
from flockmq_agent.contract.text.non_finite import with_nulls
from flockmq_agent.contract.typed_names import unless_id
from flockmq_agent.world.crdt.contributions import Contribution, Sums, add_up
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.maps import JoinMap
from flockmq_agent.world.crdt.resets import Mark, Reset, replaced_by
from flockmq_agent.world.kinds.base import Merge, SharedKind
from flockmq_agent.world.views.view import Key, View

OBSTACLES_COUNT: Final = "obstacles"
"""Name of the counter of obstacles that devices have reported."""
_TOTAL_MAX: Final = 2**63 - 1
"""Totals are clamped to this value, as JSON writers refuse larger ones. Only a misbehaving program reaches it."""


@dataclass(slots=True)
class ContributionVersions:
    """All known versions of one device's contribution to one counter."""

    message: Count | None = None
    """The newest message on the device's topic."""
    newest: Contribution = field(default_factory=Contribution)
    """The device's contribution to the counter according to its newest message alone."""
    superseded: dict[str, Contribution] = field(default_factory=dict)
    """Overwritten versions of the device's contribution that are retained on `outdone-count/`, by their topic's id."""
    joined: Contribution = field(default_factory=Contribution)
    """The merge of all known versions of the device's contribution, from which the counter's total is computed."""

    @property
    def is_retained(self) -> bool:
        """Whether the retained values alone give the same sums, so that a new device would agree."""
        return (
            reduce(Contribution.join, self.superseded.values(), self.newest).sums
            == self.joined.sums
        )


def newest_setter(contributions: Mapping[str, Contribution]) -> str:
    """Return the device with the newest reset among the contributions to a counter; empty if there is no reset."""
    resets = [
        (contribution.reset.clock, device)
        for device, contribution in contributions.items()
        if contribution.reset
    ]
    return max(resets, default=(0, ""))[1]


def total_of(contributions: Mapping[str, Contribution]) -> int:
    """Return the total of a counter from its contributions by device."""
    total = sum(
        ups - downs for ups, downs in (contribution.sums for contribution in contributions.values())
    )
    setter = newest_setter(contributions)
    marks: dict[str, list[Mark]] = {}
    for device, contribution in contributions.items():
        if contribution.reset is not None:
            total += contribution.reset.total if device == setter else 0
            for mark in contribution.reset.seen:
                marks.setdefault(mark.device, []).append(mark)
    for device in marks.keys() & contributions.keys():
        total -= replaced_by(marks[device], contributions[device].mark(device))
    return total


class Counts(Merge):
    """The counters of one world. Keys are (device, id), with the id in the topic; the reducer bounds their number."""

    def __init__(self, view: View[str, int]) -> None:
        super().__init__(view)
        self._counters: JoinMap[PnCounter] = JoinMap()
        self._versions: dict[Key, ContributionVersions] = {}
        self._joined: dict[str, dict[str, Contribution]] = {}
        """Each device's merged contribution to each counter's total, by counter id and device."""
        self.with_resets: set[str] = set()
        """The ids of the counters that have been set."""
        self.unsettled: dict[Key, ContributionVersions] = {}
        """The contributions that need repair: their newest message is incomplete, or superseded ones are still
        retained."""

    def counter(self, name: str) -> PnCounter:
        """Return the additions to a counter, joined over all devices. They include the difference of each `set`."""
        return self._counters.get(name) or PnCounter()

    def contribution(self, key: Key) -> Contribution:
        """Return all that a device is known to have counted."""
        return self._versions[key].joined if key in self._versions else Contribution()

    def contributions(self, counter: str) -> Mapping[str, Contribution]:
        """Return the contributions to the counter with this id, by device."""
        return self._joined.get(counter, {})

    def written_by(self, device: str) -> list[str]:
        """Return the ids of the counters that have a contribution from a device."""
        return [
            counter for counter, contributions in self._joined.items() if device in contributions
        ]

    def put(self, key: tuple[str, ...], message: Count | None, clock: int) -> None:
        """Apply a device's newest count. A `key` with three ids is an overwritten count from `outdone-count/`."""
        versions = self._versions.setdefault(own_key := (key[0], key[1]), ContributionVersions())
        if len(key) == 2:
            versions.message = message
            versions.newest = (
                Contribution(clock) if message is None else contribution_of(message, clock)
            )
            self._update(own_key, versions.newest)
            return
        if message is None:
            versions.superseded.pop(key[2], None)
        else:
            versions.superseded[key[2]] = contribution_of(message, 0)
        self._update(own_key, Contribution())

    def put_older(self, key: tuple[str, ...], message: Count, clock: int, _newest: object) -> None:
        """Merge a device's count that has arrived after a newer one, since it may contain further additions."""
        if len(key) == 2 and key in self._versions:
            self._update(key, contribution_of(message, clock))

    def _update(self, key: Key, seen: Contribution) -> None:
        (device, name), versions = key, self._versions[key]
        if versions.newest.starts:
            candidates = (versions.joined, seen, *versions.superseded.values())
            versions.joined = reduce(Contribution.join, candidates).fold(REPLICAS_MAX)
        else:
            versions.joined = versions.newest
        is_whole = versions.joined.sums == versions.newest.sums
        if is_whole and versions.joined.reset != versions.newest.reset:
            # Each reset changes the sums, so the newest message has the last one, unless an earlier release wrote it.
            versions.joined = replace(versions.joined, reset=versions.newest.reset)
        if is_whole and not versions.superseded:
            self.unsettled.pop(key, None)
        else:
            self.unsettled[key] = versions
        replica = (
            None if versions.message is None else _counter_of(device, versions.message.replicas)
        )
        if not is_whole:
            replica = _counter_of(device, {"0": versions.joined.sums})
        self._counters.put(name, device, replica)
        if versions.message is None and not (versions.superseded or versions.newest.folded_until):
            del self._versions[key]
        contributions = self._joined.setdefault(name, {})
        if replica is None:
            contributions.pop(device, None)
        else:
            contributions[device] = versions.joined
        if versions.joined.reset is not None:
            self.with_resets.add(name)
        if name in self.with_resets and not newest_setter(contributions):
            self.with_resets.remove(name)
        if (joined := self._counters.get(name)) is None:
            del self._joined[name]
            self.show(name, None)
        else:
            total = total_of(contributions) if name in self.with_resets else joined.value
            self.show(name, max(-_TOTAL_MAX, min(total, _TOTAL_MAX)), versions.message)


def _counter_of(device: str, sums: Mapping[str, Sums]) -> PnCounter:
    return PnCounter.of({f"{device}:{incarnation}": pair for incarnation, pair in sums.items()})


def contribution_of(message: Count, clock: int) -> Contribution:
    """Decode a device's contribution to a counter from its message.

    If the sums for the device's runs are missing or exceed the total, that total stands for all runs up to `clock`.
    """
    ups, downs = add_up(message.replicas.values())
    listed_ups, listed_downs = add_up(message.starts.values())
    folded = ups - listed_ups, downs - listed_downs
    if min(folded) < 0 or not (message.starts or message.folded_until):
        return Contribution(clock, (ups, downs))
    reset = None
    if (sent_reset := message.reset) is not None:
        seen = tuple(map(Mark._make, sent_reset.seen))
        reset = Reset(sent_reset.clock, sent_reset.total - sent_reset.below_zero, seen)
    return Contribution(message.folded_until, folded, message.starts, message.folded_from, reset)


def to_count(contribution: Contribution, start: int, incarnation: int, name: str = "") -> Count:
    """Encode this device's contribution to a counter. `start` and `incarnation` identify its current run."""
    others = (sums for other, sums in contribution.starts.items() if other != start)
    earlier = add_up((contribution.folded, *others))
    replicas = {str(incarnation - 1): earlier} if any(earlier) else {}
    replicas[str(incarnation)] = contribution.starts.get(start, (0, 0))
    return Count(replicas=replicas, typed_name=unless_id(name), **_history_of(contribution))


def to_superseded_count(contribution: Contribution) -> SupersededCount:
    """Encode another device's overwritten contribution to a counter. Equal contributions give equal messages."""
    return SupersededCount(replicas={"0": contribution.sums}, **_history_of(contribution))


def _history_of(contribution: Contribution) -> dict[str, Any]:
    reset = None
    if (contribution_reset := contribution.reset) is not None:
        seen = tuple(mark[:] for mark in contribution_reset.seen)
        reset = CountReset(
            contribution_reset.clock,
            max(contribution_reset.total, 0),
            seen,
            max(-contribution_reset.total, 0),
        )
    return {
        "starts": dict(sorted(contribution.starts.items())),
        "folded_until": contribution.folded_until,
        "folded_from": contribution.folded_from,
        "reset": reset,
    }


class _Amount(Struct, forbid_unknown_fields=True):
    amount: float


class _Addition(_Amount):
    id: Annotated[str, Meta(max_length=64)] | int = ""


def _whole(text: str, number: float | None, least: int, most: int) -> int:
    is_fraction = re.fullmatch(r"[+-]?\d+[.,]\d+", text) if number is None else number % 1 > 0
    if is_fraction:  # `1.000` may be one or a thousand
        raise OperationRefused(
            f"{text!r:.60} is refused: a counter takes whole numbers, without a point or a comma",
            "count in a smaller unit, such as Wh for kWh, or publish a reading and use sum(sensor/+/NAME/FIELD), "
            "with state_age_max_ms above the reading's interval",
        )
    if number is None or not least <= number <= most:
        raise ValueError(f"it is not a whole number from {least} to {most}")
    return int(number)


def _read_addition(text: str) -> tuple[int, str]:
    """Return the amount, and the idempotency key by which the device recognises a repetition; it may be empty."""
    if not text.startswith("{"):
        return _whole(text, read_number(text), -AMOUNT_MAX, AMOUNT_MAX), ""
    # Unlike `read_free_form`, this does not round an id such as `uuid4().int`.
    fields = read_typed(with_nulls(text.encode()).decode(), dict)
    addition = read_struct(fields, text, _Addition)
    return _whole(text, addition.amount, -AMOUNT_MAX, AMOUNT_MAX), str(addition.id)


def _read_total(text: str) -> int:
    if not text.startswith("{"):
        return _whole(text, read_number(text), -COUNT_MAX, COUNT_MAX)
    total = read_struct(read_free_form(text), text, _Amount).amount
    return _whole(text, total, -COUNT_MAX, COUNT_MAX)


KIND: Final = SharedKind(
    "count",
    {
        "add": Form(_read_addition, 'a number such as 1 or -3, or {"amount": 1, "id": "rock-17"},'),
        "set": Form(_read_total, 'a number such as 12, or {"amount": 12},', undoes=True),
    },
    field="counts",
    classes=("count", "outdone-count"),
    merge=Counts,
    empty=0,
    unlisted=(OBSTACLES_COUNT,),
)
