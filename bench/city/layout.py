"""The positions of a city's junctions, in a grid of square sites."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.core.interfaces.sensor import SENSOR_NAME
from flockmq_broker.server.links.topology import Candidate, Topology
from flockmq_broker.topics.topic_names import sensor_topic
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.links import Edge

__all__ = ["Layout", "Place", "links_between", "reading_topic"]

STEPS: Final = ((0, 1), (1, 0), (0, -1), (-1, 0))
"""Offsets of the upstream junctions: north, east, south, west."""
RTT_MS: Final = 1.0
"""Round-trip time to an adjacent junction of the same site; each junction in between adds half of it."""


class Place(NamedTuple):
    """The grid position of a junction."""

    x: int
    y: int


class Layout:
    """The grid of a city.

    Args:
        sites: The number of sites.
        columns: The number of sites in one row.
        side: A site has `side * side` junctions.
    """

    def __init__(self, sites: int, columns: int, side: int) -> None:
        self.sites = [f"s{number}" for number in range(sites)]
        self._columns = columns
        self._side = side

    def site(self, place: Place) -> str | None:
        """Return the site of a junction; None outside the city."""
        column, row = place.x // self._side, place.y // self._side
        number = row * self._columns + column
        inside = 0 <= column < self._columns and 0 <= number < len(self.sites)
        return self.sites[number] if inside else None

    def places(self, site: str) -> list[Place]:
        """Return the junctions of a site."""
        row, column = divmod(self.sites.index(site), self._columns)
        numbers = range(self._side)
        return [
            Place(column * self._side + x, row * self._side + y) for y in numbers for x in numbers
        ]

    def device(self, place: Place) -> str:
        """Return the device of a junction."""
        return f"{self.site(place)}-{place.x % self._side}-{place.y % self._side}"

    def gateways(self, site: str) -> list[str]:
        """Return two devices in the middle of a site."""
        devices = list(map(self.device, self.places(site)))
        return [devices[len(devices) * share // 5] for share in (2, 3)]

    def upstream(self, place: Place) -> Iterator[Place]:
        """Yield the junctions upstream of a junction."""
        for x, y in STEPS:
            other = Place(place.x + x, place.y + y)
            if self.site(other) is not None:
                yield other


def reading_topic(site: str, device: str) -> str:
    """Return the topic of a junction's readings."""
    return sensor_topic(site=site, device=device, name=SENSOR_NAME)


def links_between(places: dict[str, Place], seed: int) -> list[Edge]:
    """Return the links that devices of one site choose by themselves, with the default settings."""
    edges: dict[Edge, None] = {}
    for name, place in places.items():
        others = [
            Candidate(other, RTT_MS * (1 + abs(at.x - place.x) + abs(at.y - place.y)) / 2)
            for other, at in places.items()
            if other != name
        ]
        topology = Topology(name, "nearest", stream(seed, f"links of {name}"))
        for other in sorted(topology.choose(others, (), 0)):
            edges[min(name, other), max(name, other)] = None
    return list(edges)
