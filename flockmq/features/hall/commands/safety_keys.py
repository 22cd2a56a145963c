"""Finds the keys that a `[[command]]` must state, because no default would be safe for every machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.hall.commands.settings import curve_of
from flockmq_agent.core.config.short_forms import INPUTS_FACTORY
from flockmq_agent.inference.local.floor_needs import floor_needs
from flockmq_agent.world.floor.ground import Sector

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig


def missing_safety_keys(command: ModelCommandConfig, config: Config) -> Iterator[str]:
    """Yield each reason for which a device must not start with a command, with the line to add after a semicolon."""
    if command.safe is None and command.fallback != 0:
        yield (
            f"a failure would set {command.fallback:g}, even for a robot that has stopped for somebody; "
            'add safe = "zero" for a speed, or safe = false if the fallback is always safe, as for a fan'
        )
    moves = config.floor is not None and config.floor.pose_reading
    if command.watched is None and moves and _reads_surroundings(command, config):
        yield (
            "the robot would take ground that nobody sees for empty; add watched = { range_m = 4, view_deg = 120 }, "
            "with a range in which the robot can stop, or watched = false if such ground does not matter to the command"
        )


def _reads_surroundings(command: ModelCommandConfig, config: Config) -> bool:
    """Return whether a command may depend on the objects around its device. Features in Python may read anything."""
    if not command.curve and config.model and config.model.features != INPUTS_FACTORY:
        return True
    needs = [curve_of(command).need] if command.curve else floor_needs(config)
    return any(isinstance(need.where, Sector) for need in needs)
