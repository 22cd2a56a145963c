"""What a user can read at a device: its snapshot, and the values that a new subscriber gets."""

from __future__ import annotations

import json
import re
import time
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from flockmq_agent.contract.local_topics import STATUS_TOPIC

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.device import Device
    from flockmq_agent.contract.payloads.alert import Alert

__all__ = [
    "AGENT_BASE",
    "AGENT_COUNTER",
    "COUNT_BASE",
    "KINDS",
    "OBSTACLE_NAMES",
    "OBSTACLE_SPACING_M",
    "PREFIX",
    "SET_COUNTERS",
    "SET_PLACES",
    "SET_UNIT",
    "SITE",
    "STAMPED_KINDS",
    "Key",
    "View",
    "alerts",
    "disagreements",
    "is_named",
    "origins_reported_missing",
    "placed_obstacles",
    "reading_ages_s",
    "status_incarnations",
    "topic_of",
    "value_warnings",
    "whole_view",
    "written_values",
]

SITE: Final = "home"
PREFIX: Final = f"flock/v1/{SITE}"
KINDS: Final = (
    "retained",
    "order",
    "count",
    "total",
    "set",
    "record",
    "obstacle",
    "object",
    "reading",
    "setting",
    "hall",
    "model",
    "state",
    "zones",
    "topic",
    "alert",
    "status",
)
"""The kinds of keys."""
STAMPED_KINDS: Final = "retained", "record", "total"
"""The kinds of which any device may write a key, and the newest write wins."""
COUNT_BASE: Final = 4
"""The n-th count adds COUNT_BASE ** n. So the n-th digit of the total tells how often it was counted."""
AGENT_COUNTER: Final = "stock"
AGENT_BASE: Final = -4
"""The base of the counters whose names begin with AGENT_COUNTER. Every second addition subtracts."""
SET_COUNTERS: Final = "score-", "Score_"
"""How the names of the counters begin that agents also set. They have AGENT_BASE, too."""
SET_PLACES: Final = 15
"""The additions that share such a counter. A device refuses an amount above a billion."""
SET_UNIT: Final = 4**16
"""The total of a `set` is its number times this, which leaves the digits of all additions at 0."""
OBSTACLE_NAMES: Final = "rock-1", "Buoy_1"
OBSTACLE_SPACING_M: Final = 10
"""The x of a report is its number times this. So no two are close enough to be taken for one object."""


class Key(NamedTuple):
    """The name of something that a device shows."""

    kind: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"

    @property
    def origin(self) -> str:
        """The device of a reading, an obstacle, an alert, a state or zones; or the table, counter or set."""
        return self.name.partition("/")[0]


View: TypeAlias = dict[Key, object]


def topic_of(key: Key) -> str:
    """Return the topic of a key; empty if its value is derived from several."""
    prefixes = {
        "retained": "",
        "topic": f"{PREFIX}/",
        "reading": f"{PREFIX}/sensor/",
        "record": f"{PREFIX}/table/",
        "model": f"{PREFIX}/model/",
    }
    return prefixes[key.kind] + key.name if key.kind in prefixes else ""


def written_values(device: Device) -> View:
    """Return what a device shows of the values that a life writes. Each is the number that was written."""
    world, view = device.world.snapshot(), View()
    for topic, payload, _ in device.node.ingress.retained_matching("kept/#"):
        view[Key("retained", topic)] = int(payload)
    for sensor, reading in world.all_readings.items():
        view[Key("reading", "/".join(sensor))] = reading.message["number"]
    view |= {Key("setting", name): n for name, n in world.settings.items() if isinstance(n, int)}
    view |= {Key("model", name): int(each.version) for name, each in world.models.items()}
    if (hall := getattr(world.floor("map"), "hall", None)) and hall.shelves:
        view[Key("hall", "map")] = round(hall.shelves[0].height_m * 100)
        view[Key("hall", "is confirmed")] = hall.is_confirmed
    for name, elements in world.sets.items():
        view |= {Key("set", f"{name}/{element}"): 1 for element in elements}
    for name, total in world.counts.items():
        view.update(_parts_of_total(name, total))
    for (origin, _), seen in world.obstacles.items():
        view[Key("obstacle", f"{origin}/{seen.name}")] = _number_at(seen.event.x_m)
    for table in world.tables:
        for key, record in device.records(table).items():
            view[Key("record", f"{table}/{key}")] = record["number"]
    return view


def _parts_of_total(name: str, total: int) -> Iterator[tuple[Key, int]]:
    """Yield how often a total has each addition, and the number of its `set`."""
    is_settable = name.startswith(SET_COUNTERS)
    base = AGENT_BASE if is_settable or name.startswith(AGENT_COUNTER) else COUNT_BASE
    for place in range(SET_PLACES + 1 if is_settable else total.bit_length() + 1):
        if times := total % abs(base):
            yield Key("count", f"{name}/{place}"), times
        total = (total - times) // base
    if is_settable and total:
        yield Key("total", f"{name}/set"), total


def _number_at(x_m: float | None) -> int:
    return round((x_m or 0) / OBSTACLE_SPACING_M)


def placed_obstacles(device: Device) -> dict[str, list[int]]:
    """Return the numbers of the reports that place the objects in the list of obstacles, and those on the map."""
    world = device.world.snapshot()
    return {
        "list": sorted(_number_at(each.event.x_m) for each in world.distinct_obstacles()),
        "map": sorted(_number_at(each.x_m) for each in world.objects.values()),
    }


def whole_view(device: Device) -> View:
    """Return all that must be the same on all devices. Call it in the device's process, which has its clock."""
    world, view = device.world.snapshot(), written_values(device)
    view |= {Key("state", name): state for name, state in world.states(time.monotonic_ns()).items()}
    view |= {Key("zones", name): tuple(each.zones) for (name, _), each in world.layouts.items()}
    for topic, payload, _ in device.node.ingress.retained_matching(f"{PREFIX}/#"):
        # Round-trip times never come to rest. Obstacles are not retained, and each release encodes them anew.
        if not topic.startswith((f"{PREFIX}/link/", f"{PREFIX}/obstacle/")):
            view[Key("topic", topic.removeprefix(f"{PREFIX}/"))] = payload
    return view


def disagreements(device: Device) -> list[str]:
    """Return the problems by which a device's status says that devices differ."""
    return _problems(device, "agreement")


def value_warnings(device: Device) -> list[str]:
    """Return the problems by which a device's status says that retained values may be wrong on all devices."""
    return _problems(device, "values")


def is_named(topic: str, problems: list[str]) -> bool:
    """Return whether a problem names a topic. A list that ends with "and 3 more" may include any."""
    return any(topic in each or re.search(r" and \d+ more", each) for each in problems)


def _problems(device: Device, kind: str) -> list[str]:
    return [
        f"{problem['what']}: {problem['why']}"
        for _, report, _ in device.node.ingress.retained_matching(STATUS_TOPIC)
        for problem in json.loads(report)["problems"]
        if problem["kind"] == kind
    ]


def alerts(device: Device) -> dict[Key, Alert]:
    """Return the alerts, by the name of their reading."""
    return {
        Key("alert", f"{origin}/{name}"): each.message
        for (_, origin, name), each in device.world.snapshot().alerts.items()
    }


def origins_reported_missing(device: Device, client_id: str) -> list[str]:
    """Return the devices whose messages, by a device's status, a client may lack."""
    return [
        origin
        for _, report, _ in device.node.ingress.retained_matching(STATUS_TOPIC)
        for origin, missed in json.loads(report).get("missing", {}).items()
        if f"client {client_id}" in missed["subscribers"]
    ]


def status_incarnations(device: Device) -> dict[str, int]:
    """Return, by name, which start of each device its status describes."""
    return {name: each.incarnation for name, each in device.world.snapshot().status.items()}


def reading_ages_s(device: Device) -> dict[Key, float]:
    """Return how old each reading looks. Call it in the device's process."""
    return {
        Key("reading", "/".join(name)): (time.monotonic_ns() - each.heard_ns) / 1e9
        for name, each in device.world.snapshot().all_readings.items()
    }
