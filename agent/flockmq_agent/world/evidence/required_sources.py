"""Translates the entries of `requires` into deadlines. This module does no I/O and reads no clock.

An entry names an observer or a reading, and only the messages that arrive tell which. An observer is judged by its last
scan, not by its device's heartbeats: a device whose camera hangs is alive. Likewise, a reading with a failed
measurement in any field renews nothing, since an entry does not say which of its fields matter. Neither scans nor
readings count while their camera is blind (`features/cameras/sight/blindness.py`).
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.evidence.deadline import Deadline, NamedSources
from flockmq_agent.world.views.view import complete_ns

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.reducer import World

INTRODUCTION_NS: Final = 6_000_000_000
"""How long a required reading waits for its device's `Resources`, which come every 5 s and tell whether it is a
camera's. A program sends none."""


class Requires:
    """The `requires` of one command, or of the model.

    Args:
        names: The entries, with the device's id in place of `{device}`.
        age_ms: How long a scan or reading counts. No scan counts for longer than its objects stay on the map.
        frame: That of the device's `[floor]`. Without it, observers in any frame count.
        world: The device's world.
        blind_cameras: The state of each blind camera of this device.
    """

    def __init__(
        self,
        names: Sequence[str],
        age_ms: int,
        frame: str | None,
        world: World,
        blind_cameras: Mapping[str, str],
    ) -> None:
        self._names, self._frame, self._world = names, frame, world
        self._blind_cameras = blind_cameras
        self._age_ms, self._age_ns = age_ms, age_ms * 1_000_000
        self._scanning: set[str] = set()
        """The entries that have named an observer, in any frame. No reading satisfies them."""
        self._first_read_ns: dict[str, int] = {}
        self._lifetimes_ms: dict[str, int] = {}
        """For each entry that has been satisfied at some time: how long its last evidence counted."""

    def sources(self, basis: FloorBasis, now_ns: int) -> NamedSources:
        """Return the deadline of each entry."""
        deadlines = [self._of_entry(name, basis, now_ns) for name in self._names]
        return NamedSources(deadlines, bool(self._scanning))

    def _of_entry(self, name: str, basis: FloorBasis, now_ns: int) -> Deadline:
        device, _, sensor = name.partition("/")
        observers = [
            observer
            for floor in basis.floors.values()
            for observer in floor.observers
            if observer.device == device and sensor in {"", observer.sensor}
        ]
        if observers:
            self._scanning.add(name)
        observers = [
            observer for observer in observers if self._frame in {None, observer.report.frame}
        ]
        flaws = [
            self._blindness(device, observer.sensor, observer.name) or _flaw_of(observer, basis)
            for observer in observers
        ]
        usable = [observer for observer, flaw in zip(observers, flaws, strict=True) if not flaw]
        if observers and not usable:
            return Deadline.missing(flaws[0])
        if sensor and not observers and (flaw := self._blindness(device, sensor, name)):
            return Deadline.missing(flaw)
        ends = (min(observer.scanned_ns + self._age_ns, observer.expires_ns) for observer in usable)
        at_ns: float = max(ends, default=-math.inf)
        evidence = (
            f"the scan of {name}",
            max((observer.scanned_ns for observer in usable), default=-math.inf),
        )
        if name not in self._scanning and (reading := self._world.reading(device, id_for(sensor))):
            if (published_ns := complete_ns(reading)) is not None:
                at_ns, evidence = published_ns + self._age_ns, (f"the reading {name}", published_ns)
            # An old reading may be from before a restart, and says nothing about the camera's calibration.
            if at_ns >= now_ns and basis.moments and (flaw := self._flaw_of_reading(name, now_ns)):
                return Deadline.missing(flaw)
        if at_ns > now_ns:
            ttl_ms = max((observer.report.ttl_ms for observer in usable), default=self._age_ms)
            self._lifetimes_ms[name] = min(self._age_ms, ttl_ms)
        if name not in self._scanning and self._world.readings.failures.is_failing(
            (device, id_for(sensor))
        ):
            return Deadline(at_ns, f"the reading {name} has NaN or infinity", *evidence)
        if lifetime_ms := self._lifetimes_ms.get(name):
            return Deadline(at_ns, f"no scan has come from {name} for {lifetime_ms} ms", *evidence)
        where = "" if self._frame is None else f' in the frame "{self._frame}"'
        return Deadline(
            at_ns, f"no recent scan{where} has come from {name} since the start", *evidence
        )

    def _blindness(self, device: str, camera: str, name: str) -> str:
        """Say that a camera is blind; empty if it sees, or is none."""
        world, state = self._world, None
        if device == world.device:
            state = self._blind_cameras.get(camera or UNNAMED)
        elif resources := world.resources(device):
            state = resources.blind.get(camera or UNNAMED)
        return f"the camera {name} is {state}" if state else ""

    def _flaw_of_reading(self, name: str, now_ns: int) -> str:
        """Return why a reading is no evidence for a model with floor inputs; empty if it is."""
        device, _, sensor = name.partition("/")
        resources = self._world.resources(device)
        if resources is None:
            is_early = now_ns - self._first_read_ns.setdefault(name, now_ns) < INTRODUCTION_NS
            return f"{device} has not listed its sensors yet" if is_early else ""
        if sensor in resources.cameras:
            return (
                f"the camera {name} is not on the floor; calibrate it with floor in its [[sensor]], "
                "or on a rover with height_m, tilt_deg and view_deg"
            )
        return ""


def flaw_of_scan(observer: Observing) -> str:
    """Return why an observer's scan cannot show that an area is empty; empty if it can."""
    if observer.report.is_partial:
        return (
            f"{observer.name} cannot see, or its scans have objects that were refused or have no position, "
            "or whose class it does not list"
        )
    return f"{observer.name} no longer reports which area it covers" if observer.is_blind else ""


def _flaw_of(observer: Observing, basis: FloorBasis) -> str:
    """Return why an observer's scan is of no use to a model; empty if it is."""
    if flaw := flaw_of_scan(observer):
        return flaw
    takes_all = not basis.moments or not all(need.kinds for need in basis.moments)
    if takes_all or any(map(observer.detects, basis.kinds)):
        return ""
    needed, listed = " or ".join(sorted(basis.kinds)), ", ".join(observer.kinds)
    return f"{observer.name} detects no {needed}, only {listed:.100}; use rename in its [floor.observers]"
