"""`NewestReadings`: the public mapping of each sensor's newest reading."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from flockmq_broker.api.runtime import to_builtins

if TYPE_CHECKING:
    from flockmq_agent.world.snapshot import Snapshot


class NewestReadings(Mapping[tuple[str, str], dict[str, Any]]):
    """The fields of each sensor's newest reading, by (device, name). A `KeyError` lists the keys that exist.

    Args:
        world: A snapshot of the device's world.
    """

    def __init__(self, world: Snapshot) -> None:
        self._readings = world.all_readings

    def __getitem__(self, key: tuple[str, str]) -> dict[str, Any]:
        if key not in self._readings:
            names = ", ".join(map(repr, sorted(self))) or "none"
            raise KeyError(f"no reading {key!r}; there are: {names}")
        return fields_of(self._readings[key].message)

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return iter(self._readings)

    def __len__(self) -> int:
        return len(self._readings)

    def __repr__(self) -> str:
        return repr(dict(self))


def fields_of(reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return a mutable copy of a reading, in plain types that `json` and pandas accept."""
    fields: dict[str, Any] = to_builtins(reading)
    return fields
