"""The newest reading of each sensor: all of them as JSON objects, and by the kinds that programs read."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from flockmq.agent.limits import READINGS_PER_DEVICE_MAX
from flockmq.agent.messages import Measurement, PayloadInvalid, Reading, read_fields
from flockmq.agent.world.snapshot import Heard
from flockmq.agent.world.view import View
from flockmq.broker.regulars import Regulars, crowd_of

__all__ = ["Fields", "Readings"]

Key = tuple[str, str]
"""(device, name)."""


class Fields(Mapping[str, Any]):
    """All fields of a junction's reading, its own ones included. They are only decoded when they are read.

    If its own ones are no valid JSON or nested too deep, it has the junction's only.
    """

    __slots__ = ("_payload", "_reading", "_values")

    def __init__(self, reading: Reading, payload: bytes) -> None:
        self._reading = reading
        self._payload = payload
        self._values: dict[str, Any] | None = None

    def _read(self) -> dict[str, Any]:
        if self._values is None:
            try:
                values = read_fields(self._payload)
            except PayloadInvalid:
                values = None
            self._values = values or msgspec.to_builtins(self._reading)
        return self._values

    def __getitem__(self, name: str) -> Any:
        return self._read()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._read())

    def __len__(self) -> int:
        return len(self._read())

    def __repr__(self) -> str:
        return repr(self._read())


class Readings:
    """The readings of all devices.

    Each device has at most `READINGS_PER_DEVICE_MAX`. Another name beyond that replaces one of the same device that is
    used no more (`broker/regulars.py`).
    """

    def __init__(self) -> None:
        self.everything: View[Key, Heard[Mapping[str, Any]]] = View()
        self.junctions: View[Key, Heard[Reading]] = View()
        self.others: View[Key, Heard[Mapping[str, Any]]] = View()
        self._names: dict[str, Regulars] = {}
        """By device: the names of its readings."""

    def put(
        self, key: Key, reading: Reading | Measurement, payload: bytes, now_ns: int, clock: int
    ) -> str | None:
        """Replace a reading. Return the name of the one that has made room for it; None if none has.

        Args:
            key: Its device and name.
            reading: The new one.
            payload: The same as it arrived, with fields that a `Reading` does not have.
            now_ns: When it arrived.
            clock: Its writer's clock.
        """
        device, name = key
        names = self._names.get(device)
        if names is None:
            names = self._names[device] = Regulars(READINGS_PER_DEVICE_MAX)
        gone = names.use(name, now_ns)
        if gone is not None:
            self._hide((device, gone))
        if isinstance(reading, Measurement):
            heard = Heard(reading.values, now_ns, clock)
            self.junctions.set(key, None)
            self.others.set(key, heard)
            self.everything.set(key, heard)
        else:
            self.others.set(key, None)
            self.junctions.set(key, Heard(reading, now_ns, clock))
            self.everything.set(key, Heard(Fields(reading, payload), now_ns, clock))
        return gone

    def remove(self, key: Key) -> None:
        """Remove a reading. Harmless if there is none."""
        device, name = key
        names = self._names.get(device)
        if names is not None:
            names.remove(name)
            if not names:
                del self._names[device]
        self._hide(key)

    def remove_device(self, device: str) -> None:
        """Remove all readings of a device."""
        for name in self._names.pop(device, ()):
            self._hide((device, name))

    def crowd(self, device: str) -> str:
        """Return who has taken all places for readings of a device; empty if some are free."""
        names = self._names.get(device, ())
        return crowd_of(names) if len(names) >= READINGS_PER_DEVICE_MAX else ""

    def _hide(self, key: Key) -> None:
        for view in (self.everything, self.junctions, self.others):
            view.set(key, None)
