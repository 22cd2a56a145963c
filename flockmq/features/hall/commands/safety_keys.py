"""Finds the keys that a `[[command]]` must state, because no default would be safe for every machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.hall.commands.settings import curve_of
from flockmq_agent.world.floor.ground import Sector

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig
    from flockmq_agent.world.floor.ground import Need


def missing_safety_keys(
    command: ModelCommandConfig, floor: FloorConfig | None, model_needs: Sequence[Need]
) -> Iterator[str]:
    """Yield each reason for which a device must not start with a command, with the line to add after a semicolon."""
    if command.safe is None and command.fallback != 0:
        yield (
            f"a failure would set {command.fallback:g}, even for a robot that has stopped for somebody; "
            'add safe = "zero" for a speed, or safe = false if the fallback is always safe, as for a fan'
        )
    if command.watched is not None or floor is None or not floor.pose_reading:
        return
    needs = [curve_of(command).need] if command.curve else model_needs
    if any(isinstance(need.where, Sector) and need.coverage != "told" for need in needs):
        yield (
            "the robot would take ground that nobody sees for empty; add watched = { range_m = 4, view_deg = 120 }, "
            "with a range in which the robot can stop, or watched = false if the command does not move it"
        )
