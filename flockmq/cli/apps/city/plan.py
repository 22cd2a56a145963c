"""Defines the demo's fleet: five junctions in a ring with one chord, and a device.toml for each.

The chord gives the ring a second cycle, so duplicates occur and must be suppressed. The device to be killed is not the
one whose port users subscribe on, and the others still form a ring without it. Both halves of the partition stay
connected.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.demo.ports import HOST, HTTP_PORT_OFFSET, TLS_PORT_OFFSET
from flockmq.features.junctions.city_map import floor_tables

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

DEVICES: Final = ("j-1-1", "j-0-1", "j-1-0", "j-1-2", "j-2-1")
"""A junction and its four neighbours. Ports are numbered in this order."""
LINKS: Final = (
    ("j-1-1", "j-0-1"),
    ("j-0-1", "j-1-0"),
    ("j-1-0", "j-2-1"),
    ("j-2-1", "j-1-2"),
    ("j-1-2", "j-1-1"),
    ("j-1-1", "j-2-1"),  # the chord
)
WATCHED: Final = "j-1-1"
"""The device with the first port, on which users subscribe. It publishes model version 1."""
OPERATOR: Final = "j-1-0"
"""The device through which an operator publishes model version 2."""
KILLED: Final = "j-1-2"
CUT_OFF: Final = frozenset({"j-1-0", "j-2-1", "j-1-2"})
"""The devices on one side of the network partition."""
TTL_MS: Final = 60_000
"""Lifetime of an obstacle, in wall time."""
SITE: Final = "city"
MODEL: Final = "forecaster"
LIGHT: Final = "j-2-1"
"""With --stages: the traffic light. It has no model of its own; the camera's forecasts are made for it."""
STAGES: Final[dict[str, dict[str, Any]]] = {
    "j-1-1": {"[ask]": {"stages": ["see"], "decide_at": LIGHT, "deadline_ms": 1_000}},
    "j-0-1": {"[share]": {"models": ["forecaster/encode"]}},
    LIGHT: {"[share]": {"models": ["forecaster/forecast"]}},
}
"""With --stages: the additional device.toml tables of the camera, the gateway and the traffic light."""
CENTRES_M: Final = {
    "j-1-1": (380, 400),
    "j-0-1": (0, 400),
    "j-1-0": (380, 0),
    "j-1-2": (380, 765),
    "j-2-1": (730, 400),
}
"""Where each junction is, as in the traces' network.json."""
TRACE_OFFSET_S: Final = 200.0
"""Second of the trace at which the demo starts, when there is enough traffic."""


@dataclass(frozen=True, slots=True)
class DevicePlan:
    """One device of the demo."""

    name: str
    port: int
    """The plain port, for users and programs on this machine."""
    tls_port: int
    """The TLS port, for the device's neighbours."""
    http_port: int
    """The port of the device's web page."""
    neighbours: tuple[tuple[str, int], ...]
    """Name and TLS port of each neighbour."""

    @property
    def page(self) -> str:
        """The URL of the device's web page."""
        return f"http://{HOST}:{self.http_port}"

    def toml(
        self,
        state: Path,
        identity: Path,
        *,
        speed: float,
        started_ms: int,
        operator: Path | None,
        in_stages: bool,
    ) -> str:
        """Return the device's device.toml.

        Args:
            state: The state directory.
            identity: The identity folder.
            speed: Trace seconds per second.
            started_ms: Wall time at which the trace was at second 0.
            operator: The identity with which the dashboard rolls back; None for a device without a dashboard and a map.
            in_stages: Whether three devices share one model.
        """
        sections: list[str] = [
            _table("", {"device": self.name, "site": SITE, "state": str(state)}),
            _table("[broker]", {"host": HOST, "port": self.port}),
            _table("[tls]", {"identity": str(identity), "host": HOST, "port": self.tls_port}),
        ]
        sections += [
            _table("[[neighbour]]", {"name": name, "host": HOST, "port": port})
            for name, port in self.neighbours
        ]
        sections += [
            _table("[sensor]", {"factory": "flockmq.features.junctions.sensor:make"}),
            _table(
                "[sensor.options]",
                {
                    "junction": self.name,
                    "speed": speed,
                    "started_ms": started_ms,
                    "ttl_ms": TTL_MS,
                    "centre_m": CENTRES_M[self.name],
                },
            ),
        ]
        if not in_stages or self.name != LIGHT:
            sections.append(_table("[model]", {"name": MODEL}))
        if in_stages:
            sections += [_table(head, table) for head, table in STAGES.get(self.name, {}).items()]
        if operator is not None:
            http = {"host": HOST, "port": self.http_port, "operator": str(operator)}
            sections.append(_table("[http]", http))
            floor = floor_tables(CENTRES_M[self.name])
            sections += [_table(head, table) for head, table in floor.items()]
        return "\n".join(sections)


def fleet_plan(port: int) -> tuple[DevicePlan, ...]:
    """Plan the five devices on consecutive ports, starting at `port`."""
    ports = {name: port + index for index, name in enumerate(DEVICES)}
    tls = {name: port + TLS_PORT_OFFSET for name, port in ports.items()}
    return tuple(
        DevicePlan(
            name,
            ports[name],
            tls[name],
            ports[name] + HTTP_PORT_OFFSET,
            tuple((peer, tls[peer]) for peer in _neighbours_of(name)),
        )
        for name in DEVICES
    )


def _neighbours_of(device: str) -> tuple[str, ...]:
    """Return the neighbours of a device."""
    return tuple(a if b == device else b for a, b in LINKS if device in (a, b))


def _table(head: str, values: Mapping[str, Any]) -> str:
    lines = [head] if head else []
    # All values here are written the same way in JSON and in TOML.
    lines += [f"{key} = {json.dumps(value)}" for key, value in values.items()]
    return "\n".join(lines) + "\n"
