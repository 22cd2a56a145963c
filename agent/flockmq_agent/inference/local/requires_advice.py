"""Advises `requires` in `[model]` where a moving device's own camera feeds its model, for `doctor` and `swarm run`.

When a camera fails, its objects leave the map, and functions such as `max` leave its readings out. The model then runs
on what other devices see, so a blind rover finds its way free. A dark camera even goes on counting nobody. A picture
needs no advice, since a model that moves a robot requires its own.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.core.config.short_forms import SHORT_FORMS, is_camera
from flockmq_agent.core.config.tables.requires import required_names
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.world.values.paths import DEVICE

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.sensors import SensorConfig


class Advice(NamedTuple):
    """A risk in the settings, and its remedy."""

    what: str
    do: str


def advise_requires(config: Config) -> list[Advice]:
    """Return advice for each camera whose failure would not stop this device."""
    model, floor = config.model, config.floor
    if not (
        model and floor and floor.pose_reading and model.features == SHORT_FORMS["model"]["inputs"]
    ):
        return []
    try:
        fields = field_inputs.make(config.device, model.options)
    except ConfigError:  # the check of the features names this error
        return []
    cameras = [
        sensor
        for sensor in config.sensors
        if is_camera(sensor) and _feeds(sensor, fields, config) and not _is_required(sensor, config)
    ]
    entries = [*model.requires, *(f"{DEVICE}/{camera.name}".rstrip("/") for camera in cameras)]
    return [
        Advice(
            f"if the {f'camera {camera.name}'.rstrip()} fails, the model {model.name} "
            "keeps running as if nothing were there",
            f"to stop its results in that case, write requires = {json.dumps(entries, ensure_ascii=False)} in [model]",
        )
        for camera in cameras
    ]


def _feeds(camera: SensorConfig, fields: field_inputs.ValueFields, config: Config) -> bool:
    """Return whether the model reads a camera's objects from the map, or its readings."""
    if not (camera.options.get("model") or camera.options.get("detector")):
        return False
    combined = (path.argument for path in fields.fleet_paths if path.combines_messages)
    paths = (*fields.paths, *combined)
    if any(path.kind == "sensor" and path.matches(config.device, camera.name) for path in paths):
        return True
    kinds = _kinds_of(camera, config)
    needs = fields.floor.needs if fields.floor else ()
    return any(not kinds or not need.kinds or kinds & need.kinds for need in needs)


def _kinds_of(camera: SensorConfig, config: Config) -> set[str]:
    """Return the kinds that a camera reports, in the fleet's words; none if it reports all."""
    observer = config.floor.observers.get(camera.name) if config.floor else None
    renamed = observer.renames if observer else {}
    listed = camera.options.get("kinds")
    kinds = [kind_name(str(kind)) for kind in listed] if isinstance(listed, list | tuple) else []
    return {renamed.get(kind, kind) for kind in kinds}


def _is_required(camera: SensorConfig, config: Config) -> bool:
    """Return whether the model, or else each command that it drives, already needs the camera's scans."""
    # A device's name alone is satisfied by any of its observers.
    is_alone = sum(is_camera(sensor) or "scan" in sensor.options for sensor in config.sensors) == 1

    def names_it(requires: tuple[str, ...]) -> bool:
        names = required_names(requires, config.device)
        return (is_alone and config.device in names) or f"{config.device}/{camera.name}" in names

    if config.model and names_it(config.model.requires):
        return True
    driven = [command for command in config.command if not command.curve]
    return bool(driven) and all(command.watched or names_it(command.requires) for command in driven)
