"""Compatibility: the split of readings into those of road junctions and all others, which releases up to 0.4.0 offer.

The world stores every reading alike, in `Snapshot.all_readings`. `Snapshot.readings`, `Snapshot.measurements` and the
report's sections of the same names are derived from it here, when they are read.
"""

from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias, TypeVar

from flockmq_agent.contract.payloads.junction import JunctionReading, as_junction, is_junction
from flockmq_agent.world.views.view import Heard, Key

Fields: TypeAlias = Mapping[str, Any]
MessageT = TypeVar("MessageT")


class _Subset(Mapping[Key, Heard[MessageT]]):
    """A read-only view of some of a snapshot's readings. `__getitem__` defines which."""

    __slots__ = ("_all",)

    def __init__(self, all_readings: Mapping[Key, Heard[Fields]]) -> None:
        self._all = all_readings

    def __iter__(self) -> Iterator[Key]:
        return (key for key in self._all if key in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return repr(dict(self))


class JunctionReadings(_Subset[JunctionReading]):
    """`Snapshot.readings`: the readings of junctions, as typed messages."""

    __slots__ = ()

    def __getitem__(self, key: Key) -> Heard[JunctionReading]:
        fields, heard_ns, clock = self._all[key]
        reading = as_junction(fields)
        if reading is None:
            raise KeyError(key)
        return Heard(reading, heard_ns, clock)


class OtherReadings(_Subset[Fields]):
    """`Snapshot.measurements`: the readings that are not those of junctions."""

    __slots__ = ()

    def __getitem__(self, key: Key) -> Heard[Fields]:
        heard = self._all[key]
        if is_junction(heard.message):
            raise KeyError(key)
        return heard


def earlier_fields(all_readings: Mapping[Key, Heard[Fields]]) -> dict[str, Any]:
    """Return the two fields of a `Snapshot` that are derived from its readings."""
    return {"readings": JunctionReadings(all_readings), "measurements": OtherReadings(all_readings)}


def report_entry(fields: Fields, age_ms: int) -> tuple[str, dict[str, Any]]:
    """Return where the world report lists a reading (`readings` or `measurements`), and the entry for it."""
    if is_junction(fields):
        return "readings", {**fields, "age_ms": age_ms}
    return "measurements", {"values": dict(fields), "age_ms": age_ms}
