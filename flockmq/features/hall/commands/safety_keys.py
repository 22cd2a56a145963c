"""Finds the keys that a `[[command]]` must state, because no default would be safe for every machine."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq.features.hall.commands.settings import curve_of
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.core.config.short_forms import INPUTS_FACTORY
from flockmq_agent.inference.local.floor_needs import floor_needs
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.removable import may_be_targets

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
    for name in inputs_without_sector(config) if moves and not command.curve else ():
        yield (
            f"objects behind the robot could fill the rows of inputs.{name}, and hide one ahead; add view_deg = 180 "
            "beside nearest, or view_deg = 360 if the model was trained on all directions"
        )


def inputs_without_sector(config: Config) -> Iterator[str]:
    """Yield the name of each of the model's inputs that has the `nearest` objects to avoid, without `view_deg`."""
    if config.model is None or not floor_needs(config):
        return
    for name, sources in config.model.options["inputs"].items():
        if any(
            isinstance(source, dict)
            and "nearest" in source
            and source.keys().isdisjoint(("view_deg", "unsearched_s"))
            and not _has_targets(source, config)
            for source in (sources if isinstance(sources, list) else [sources])
        ):
            yield name


def _has_targets(source: dict[str, Any], config: Config) -> bool:
    """Return whether rows hold targets, which matter as much behind the robot. A command may brake for landmarks."""
    kinds = set(map(kind_name, source.get("kinds", ())))
    reads_claims = source.get("skip_taken") or not {"mine", "taken"}.isdisjoint(
        source.get("of", ())
    )
    remembered = config.floor.remember if config.floor and not config.command else ()
    return may_be_targets(kinds) and (
        bool(reads_claims) or kinds <= set(map(kind_name, remembered))
    )


def _reads_surroundings(command: ModelCommandConfig, config: Config) -> bool:
    """Return whether a command may depend on the objects around its device. Features in Python may read anything."""
    if not command.curve and config.model and config.model.features != INPUTS_FACTORY:
        return True
    needs = [curve_of(command).need] if command.curve else floor_needs(config)
    return any(isinstance(need.where, Sector) for need in needs)
