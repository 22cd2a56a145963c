"""Derives the reports and readings of other devices that this device's decisions rest on. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.world.floor.evidence import may_see
from flockmq_agent.world.floor.ground import REACH_M, Sector
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.tables.commands import ModelCommandConfig
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.reducer import World

__all__ = ["wanted_topics"]

AHEAD_M: Final = 6.0
"""The margin around a sector. A robot at 2 m/s crosses it in the 3 s that a new wish may take to have effect."""


def wanted_topics(
    world: World, commands: Sequence[ModelCommandConfig], now_ns: int
) -> Iterator[tuple[str, str]]:
    """Yield origin and topic of each wanted value, the required ones first. Own and repeated ones are included."""
    for name in (name for command in commands for name in command.requires):
        device, _, sensor = name.partition("/")
        observers = [
            each
            for floor in world.floors().values()
            for each in floor.observers
            if each.device == device and sensor in {"", each.sensor}
        ]
        yield from (_report_of(world, each) for each in observers)
        if not observers and world.reading(device, sensor):
            yield device, topic_names.sensor_topic(site=world.site, device=device, name=sensor)
    places = {(need.frame, need.where) for need in world.floor_state.needs}
    places |= {("", Sector(each.watched.range_m)) for each in commands if each.watched}
    for frame, where in {(frame, _widened(where)) for frame, where in places}:
        moment = FloorMoment(world.floors(), frame, world.device, now_ns, world.own_pose)
        if ground := moment.ground(where):
            near = (each for each in moment.floor.observers if may_see(each, ground))
            yield from (_report_of(world, each) for each in near)


def _widened(where: Sector | str) -> Sector | str:
    """Return the ground that a sector may soon be on, however the device turns. A zone does not move."""
    return where if isinstance(where, str) else Sector(where.limited(REACH_M).range_m + AHEAD_M)


def _report_of(world: World, observer: Observing) -> tuple[str, str]:
    device, sensor = observer.device, observer.sensor or UNNAMED
    return device, topic_names.tracks_topic(site=world.site, device=device, sensor=sensor)
