"""The links of a hall, and the ways that reports take along them. This module does no I/O.

Devices choose their links with the default topology. Robots are wireless, and in a checkout that has leaves, each of
them has two links to cameras instead.
"""

from __future__ import annotations

import heapq
import math
import random
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.warehouse.hall import CAMERA, CAMERA_M, LIDAR_M, PROBE, is_robot
from flockmq_agent.fleet.interest.footprints import slack_m
from flockmq_broker.server.links.topology import Candidate, Topology

if TYPE_CHECKING:
    from bench.warehouse.hall import Hall

CABLE_S: Final = (0.0004, 0.001)
RADIO_S: Final = (0.001, 0.003)
"""The range of a link's delay, and what each wireless end adds to it. Both are estimates."""
DECIDING_M: Final = 15
"""A robot that drives wants the reports about the ground within this distance."""


class Way(NamedTuple):
    """The fastest way from an origin to a device."""

    delay_s: float
    devices: tuple[str, ...]
    """Those after the origin, the last one included."""


def is_leaf(name: str) -> bool:
    """Return whether a device relays nothing."""
    return is_robot(name)


class Graph:
    """The links between a hall's devices, which include the probe if `has_probe`."""

    def __init__(self, hall: Hall, *, has_probe: bool) -> None:
        self._homes = hall.homes | ({PROBE: 0j} if has_probe else {})
        self.delays_s: dict[str, dict[str, float]] = {name: {} for name in self._homes}
        """By device and neighbour: the delay of their link."""
        self.links: list[tuple[str, str]] = []
        relays = [name for name in hall.homes if not is_leaf(name)]
        for name in hall.homes:
            for other in _dialled_by(name, relays):
                self._add(name, other)
        if has_probe:
            self._add(PROBE, CAMERA)

    def ways_from(self, origin: str, *, without: str = "") -> dict[str, Way]:
        """Return the way to each device that can be reached `without` one other (Dijkstra's algorithm)."""
        ways: dict[str, Way] = {}
        heap = [(Way(0.0, ()), origin)]
        while heap:
            way, name = heapq.heappop(heap)
            if ways.setdefault(name, way) is not way or (is_leaf(name) and name != origin):
                continue
            for other, delay_s in self.delays_s[name].items():
                if other != without and other not in ways:
                    heapq.heappush(heap, (Way(way.delay_s + delay_s, (*way.devices, other)), other))
        return ways

    def has_interest(self, reader: str, origin: str) -> bool:
        """Return whether a device wants an origin's track reports as datagrams."""
        if not is_robot(origin):
            return self._reads(reader, origin, _view_m(origin))
        return self._decides(reader, origin, _view_m(origin))

    def carriers(self, origin: str, *, of_pose: bool) -> set[str]:
        """Return the devices whose links bring them each track report of an origin, or each report of its pose."""
        return {
            each
            for reader, way in self.ways_from(origin).items()
            if self._reads(reader, origin, 0 if of_pose else _view_m(origin))
            and (of_pose or not self.has_interest(reader, origin))
            for each in way.devices
        }

    def _add(self, name: str, other: str) -> None:
        if other not in self.delays_s[name]:
            chance = random.Random(f"{min(name, other)} {max(name, other)}")
            radios_s = [chance.uniform(*RADIO_S) for each in (name, other) if is_robot(each)]
            delay_s = chance.uniform(*CABLE_S) + sum(radios_s)
            self.delays_s[name][other] = self.delays_s[other][name] = delay_s
            self.links.append((name, other))

    def _reads(self, reader: str, origin: str, view_m: float) -> bool:
        shares_ground = self._gap_m(reader, origin, view_m + _view_m(reader)) <= _slack_m(reader)
        return reader != PROBE and (shares_ground or self._decides(reader, origin, view_m))

    def _decides(self, reader: str, origin: str, view_m: float) -> bool:
        return is_robot(reader) and self._gap_m(reader, origin, view_m) <= DECIDING_M

    def _gap_m(self, reader: str, origin: str, half_m: float) -> float:
        """Return the distance from a reader to a square around an origin, widened by the origin's slack."""
        offset, half_m = self._homes[reader] - self._homes[origin], half_m + _slack_m(origin)
        return math.hypot(max(abs(offset.real) - half_m, 0), max(abs(offset.imag) - half_m, 0))


def _dialled_by(name: str, relays: list[str]) -> list[str]:
    chance = random.Random(name)
    if is_leaf(name):
        return chance.sample(relays, 2)
    known = [
        Candidate(each, random.Random(name + each).uniform(1, 2) + 4 * is_robot(each))
        for each in relays
        if each != name
    ]
    return sorted(Topology(name, "nearest", chance).choose(known, (), 0))


def _view_m(name: str) -> float:
    return 2 if name == PROBE else LIDAR_M if is_robot(name) else CAMERA_M


def _slack_m(name: str) -> float:
    return slack_m(is_robot=is_robot(name))
