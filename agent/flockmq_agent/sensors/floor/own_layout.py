"""Publishes what a device adds to the floor: its zones, fixed pose, origin and hall. Names what disagrees."""

from __future__ import annotations

import time
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import FloorLayout
from flockmq_agent.contract.payloads.hall import HallPlan
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.text.names import as_id
from flockmq_agent.core.interfaces.commissioning import ZONES_SETTING
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.settings.halls import hall_in_force
from flockmq_agent.world.floor.geometry import shape_of
from flockmq_agent.world.floor.hall import NO_HALL
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.reducer import World

SETTLE_S: Final = 10.0
"""How long another device may take to send its first report, or to apply a new hall."""
NAMED_MAX: Final = 4
"""Devices that a problem names for each hall, and halls that it names."""
_CACHED_FRAMES_MAX: Final = 32
"""Frames whose topic level is cached, since each answer to clients needs it. A site has only a few."""


@lru_cache(_CACHED_FRAMES_MAX)
def frame_level(frame: str) -> str:
    """Return a frame's name as a level of a topic."""
    return as_id(frame) or "frame"


class OwnLayout:
    """The layouts of one device: that of its own frame, and one for each other frame whose hall it has.

    Args:
        local_device: This device.
        world: Its world, which gets the walls and shelves of `config`.
        config: Its `[floor]`.
    """

    def __init__(self, local_device: LocalDevice, world: World, config: FloorConfig) -> None:
        self._local_device, self._world, self._config = local_device, world, config
        self._zones = config.zones
        """The zones in force, which a setting may have changed."""
        self._unconfirmed: tuple[str, ...] = ()
        self.levels: set[str] = set()
        """The last levels of the topics that have a layout."""
        world.floor_state.set_hall(config.frame, hall_in_force(config, HallPlan(config.frame)))

    def override_zones(self, values: Mapping[str, Any]) -> None:
        """Apply the setting with this device's zones; see `ApplyOverride`."""
        from flockmq_agent.sensors.floor.zone_setting import overridden_zones  # noqa: PLC0415 - few devices have the setting

        self._zones = overridden_zones(self._config, values)
        unconfirmed = values if ZONES_SETTING in self._world.unconfirmed else ()
        self._unconfirmed = tuple(name for name in self._zones if name in unconfirmed)
        self.publish()

    def publish(self) -> None:
        """Publish the layouts that have changed, and delete those that have become empty."""
        config, local_device = self._config, self._local_device
        digests = {frame: floor.hall.digest for frame, floor in self._world.floors().items()}
        layouts = {
            frame_level(frame): FloorLayout(frame=frame, hall=digest)
            for frame, digest in digests.items()
            if digest
        }
        if self._zones or config.fixed_pose or config.origin:
            layouts[frame_level(config.frame)] = FloorLayout(
                frame=config.frame,
                zones=self._zones,
                pose=config.fixed_pose,
                unconfirmed=self._unconfirmed,
                hall=digests.get(config.frame, ""),
                origin=config.origin,
            )
        before, self.levels = self.levels, set(layouts)
        for level in sorted(before | self.levels):
            topic = topic_names.floor_topic(
                site=local_device.site, device=local_device.device, name=level
            )
            if level not in layouts:
                local_device.delete(topic)
            elif local_device.node.retained_value(topic) != encode(layouts[level]):
                local_device.publish(topic, layouts[level])

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield the halls that are disputed or unused, and this device's zones that do not work."""
        floors = self._world.floors().values()
        for floor in floors:
            yield from self._hall_problems(floor)
        if lacking := [
            floor.frame for floor in floors if floor.hall is NO_HALL and floor.observers
        ]:
            for frame in (
                floor.frame for floor in floors if floor.hall is not NO_HALL and not floor.observers
            ):
                yield ProblemFinding(
                    "hall", f'no observer uses the frame "{frame}" of a floor plan', f"they use {', '.join(lacking)}",
                    "write the observers' frame into the floor plan file", NOTE,
                    about=frame_level(frame), after_s=SETTLE_S,
                )  # fmt: skip
        yield from self._zone_problems(self._world.floor(self._config.frame))
        yield from self._origin_problems(self._world.floor(self._config.frame))

    def _origin_problems(self, floor: Floor) -> Iterator[ProblemFinding]:
        own = self._config.origin
        for device, layout in floor.layouts.by_device.items() if own else ():
            if layout.origin is not None and layout.origin != own:
                yield ProblemFinding(
                    "origin", f"{device} has another origin for the frame {floor.frame}",
                    f"it has {list(layout.origin)}, so the same lat and lon give other positions there",
                    "write the same origin in [floor] on all devices", about=device, after_s=SETTLE_S,
                )  # fmt: skip

    def _hall_problems(self, floor: Floor) -> Iterator[ProblemFinding]:
        """Compare the living devices that have a hall, or an observer whose view one would end."""
        if floor.hall.is_open:  # the devices that have a hall name this one
            return
        placed = (
            observer.device
            for observer in floor.observers
            if observer.report.pose and observer.report.covers
        )
        digests = dict.fromkeys(placed, "")
        digests |= {
            device: layout.hall for device, layout in floor.layouts.by_device.items() if layout.hall
        }
        if len(set(digests.values())) < 2:
            return
        alive = {self._local_device.device, *self._world.snapshot().alive(time.monotonic_ns())}
        groups: dict[str, list[str]] = {}
        for device in sorted(digests.keys() & alive):
            groups.setdefault(digests[device], []).append(device)
        if len(groups) < 2:
            return
        without = groups.pop("", [])
        first, *others = sorted(groups.values(), key=len, reverse=True)[:NAMED_MAX]
        parts = [
            f"one layout is on {_listed(first)}",
            *(f"another on {_listed(group)}" for group in others),
        ]
        parts += [f"none on {_listed(without)}"] if without else []
        yield ProblemFinding(
            "hall", f"devices disagree about the walls and shelves of the frame {floor.frame}", "; ".join(parts),
            "give all devices the same floor plan with `flockmq hall set FILE`",
            about=frame_level(floor.frame), after_s=SETTLE_S,
        )  # fmt: skip

    def _zone_problems(self, floor: Floor) -> Iterator[ProblemFinding]:
        for name, outline in self._zones.items():
            if name in floor.hall.zones and shape_of(outline) != shape_of(floor.hall.zones[name]):
                yield ProblemFinding(
                    "zone", f"the floor plan overrides this device's zone {name}", "the two have different outlines",
                    "change the zone in the floor plan file, and remove it from this device", NOTE, about=name,
                )  # fmt: skip
            elif devices := floor.disputed_zones.get(name):
                yield ProblemFinding(
                    "zones", f"the zone {name} has different outlines on {' and '.join(devices[:2])}",
                    "it counts as not watched until they agree",
                    "define it on one device only, or rename one of the zones", about=name,
                )  # fmt: skip
            elif name in floor.layouts.unwatchable:
                continue  # the setting that awaits confirmation has its own problem
            elif name in floor.outlines and not floor.zone(name).is_watched():
                yield ProblemFinding(
                    "zone", f"the zone {name} is not watched", "the running observers do not cover all of it",
                    "look at the map; an observer that is not a camera needs range_m or covers in [floor.observers]",
                    NOTE, about=name, after_s=SETTLE_S,
                )  # fmt: skip


def _listed(devices: list[str]) -> str:
    more = f" and {len(devices) - NAMED_MAX} more" if len(devices) > NAMED_MAX else ""
    return ", ".join(devices[:NAMED_MAX]) + more
