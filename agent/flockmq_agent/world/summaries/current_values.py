"""Initial messages for a new subscriber, besides retained values: the current obstacles, or the world report.

Obstacles are not retained, so a late subscriber would otherwise learn of an obstacle only when it is published again.
The report on WORLD_TOPIC is built only when a client subscribes to exactly that topic.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from flockmq_agent.contract.local_topics import WORLD_TOPIC
from flockmq_agent.contract.messages import encode, fields_of
from flockmq_agent.contract.payloads.junction import is_junction
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_agent.world.floor.summary import floor_summary
from flockmq_agent.world.kinds.registry import NAMED_KINDS
from flockmq_broker.api.topics import obstacle_topic, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.world.snapshot import Heard, Snapshot

_SECTIONS: Final = {"sets": "tasks"}
"""The sections of the report whose names differ from the snapshot's fields."""


def current_values(world: Snapshot, topic_filter: str, now_ns: int) -> list[tuple[str, bytes, int]]:
    """Return topic, payload and QoS of all current values that match a filter."""
    if topic_filter == WORLD_TOPIC:
        return [(WORLD_TOPIC, orjson.dumps(world_report(world, now_ns)), 1)]
    if not _may_match(topic_filter, f"flock/v1/{world.site}/obstacle"):
        return []  # fast path: there may be thousands of filters and thousands of obstacles
    matches = topic_matcher(topic_filter)
    topics = (
        (obstacle_topic(site=world.site, device=device, obstacle=obstacle), seen)
        for (device, obstacle), seen in world.obstacles.items()
    )
    return [(topic, encode(seen.event), 1) for topic, seen in topics if matches(topic)]


def _may_match(topic_filter: str, prefix: str) -> bool:
    """Return whether a filter can match a topic below a prefix."""
    for filter_level, level in zip(topic_filter.split("/"), prefix.split("/"), strict=False):
        if filter_level == "#":
            return True
        if filter_level not in {"+", level}:
            return False
    return True


def world_report(world: Snapshot, now_ns: int) -> dict[str, Any]:
    """Return the world as plain values: devices, agents, obstacles, models, counts, sets, tables and settings."""
    devices: dict[str, dict[str, Any]] = {
        name: {"alive": state == "up", "state": state}
        for name, state in sorted(world.states(now_ns).items())
    }
    for name, status in world.status.items():
        devices[name]["status"] = msgspec.to_builtins(status)
    for name, resources in world.resources.items():
        devices.setdefault(name, {"alive": False})["resources"] = _with_age(resources, now_ns)
    telemetry: dict[str, Mapping[tuple[str, str], Heard[Any]]] = {
        "links": world.links,
        "inferences": world.inferences,
    }
    for kind, view in telemetry.items():
        for (name, about), value in view.items():
            device = devices.setdefault(name, {"alive": False})
            device.setdefault(kind, {})[about] = _with_age(value, now_ns)
    for (name, about), reading in world.all_readings.items():
        device = devices.setdefault(name, {"alive": False})
        section, entry = _reading_entry(reading.message, _age_ms(reading, now_ns))
        # The keys are ids, since programs build topics from them.
        device.setdefault(section, {})[id_for(about)] = entry
        if unless_id(about):
            device.setdefault("reading_names", {})[id_for(about)] = about
    for (name, model), running in world.model_status.items():
        device = devices.setdefault(name, {"alive": False})
        device.setdefault("models", {})[model] = msgspec.to_builtins(running)
    return {
        "device": world.device,
        "site": world.site,
        "devices": devices,
        "obstacles": [
            {"device": seen.device, "id": seen.name, **fields_of(seen.event)}
            for seen in world.distinct_obstacles()
        ],
        "floors": {
            frame: floor_summary(floor, world.device, now_ns)
            for frame, floor in world.floors.items()
        },
        "models": {name: msgspec.to_builtins(model) for name, model in world.models.items()},
        **{
            _SECTIONS.get(kind.field, kind.field): kind.report(getattr(world, kind.field))
            for kind in NAMED_KINDS.values()
        },
        "hourly": [
            {"device": device, "name": name, **msgspec.to_builtins(counted)}
            for (device, name), counted in sorted(world.hourly.items())
        ],
        "agents": {"/".join(key): state for key, state in sorted(world.agents(now_ns).items())},
        "settings": dict(sorted(world.settings.items())),
        "retained": dict(sorted(world.retained.items())),
        "alerts": [_with_age(alert, now_ns) for _, alert in sorted(world.alerts.items())],
    }


def _with_age(value: Heard[Any], now_ns: int) -> dict[str, Any]:
    """Return the fields of a received message, plus its age."""
    return {**fields_of(value.message), "age_ms": _age_ms(value, now_ns)}


def _age_ms(value: Heard[Any], now_ns: int) -> int:
    return (now_ns - value.published_ns) // 1_000_000


def _reading_entry(fields: Mapping[str, Any], age_ms: int) -> tuple[str, dict[str, Any]]:
    """Return the section in which the report lists a reading, and the entry for it."""
    if is_junction(fields):
        return "readings", {**fields, "age_ms": age_ms}
    return "measurements", {"values": dict(fields), "age_ms": age_ms}
