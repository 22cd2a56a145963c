"""Collects what device.toml says about the sensors of a robot, which moves only while they are fresh."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from flockmq_agent.contract.limits import FROZEN_MS, FROZEN_MS_MAX, SENSOR_AGE_MAX_MS
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.contract.typed_names import normal_text
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.core.config.tables.floor import ObserverConfig
from flockmq_agent.world.evidence.own_sources import OwnSensors

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.sensors import SensorConfig


def sensors_of_model(config: Config) -> OwnSensors | None:
    """Return the sensors as the device's model judges them; None unless it moves a robot."""
    if config.model is None or not config.model_moves_robot:
        return None
    # A command states in the file how old its evidence may be.
    ages_ms = [] if config.swarm else [one.age_max_ms for one in config.command if not one.curve]
    sensors = own_sensors(config, min(ages_ms, default=0))
    cameras = {
        sensor.name or UNNAMED: sensor.options for sensor in config.sensors if is_camera(sensor)
    }
    limits_ms = {
        name: max(frozen_ms, sensors.age_max_ms)
        for name, keys in (cameras | config.model.picture_inputs).items()
        if isinstance(frozen_ms := keys.get("frozen_ms"), int)
    }
    limits_ms |= {normal_text(name): ms for name, ms in config.model.sensor_age_max_ms.items()}
    return sensors._replace(limits_ms=limits_ms, model=config.model.name)


def own_sensors(config: Config, age_max_ms: int) -> OwnSensors:
    """Return the sensors with one limit: `age_max_ms` of a command, if that is above the fixed one."""
    tables = config.floor.observers if config.floor else {}
    sensors = {sensor.name or UNNAMED: sensor for sensor in config.sensors}
    placed = [name for name, sensor in sensors.items() if _is_on_floor(sensor)]
    return OwnSensors(
        max(SENSOR_AGE_MAX_MS, age_max_ms),
        limits_ms={},
        names=list(sensors),
        cameras=[name for name, sensor in sensors.items() if is_camera(sensor)],
        observers={
            name: _kinds_of(tables.get(name, ObserverConfig()), sensors.get(name))
            for name in (*placed, *tables)
        },
        frame=config.floor.frame if config.floor else None,
        awaits_pose=bool(config.floor and config.floor.pose_reading),
    )


def sensors_of_robot(config: Config) -> OwnSensors | None:
    """Return the sensors of a device that its model or a curve moves; None for any other device."""
    has_curves = config.command and config.floor and config.floor.pose_reading
    return sensors_of_model(config) or (own_sensors(config, 0) if has_curves else None)


def frozen_ms_for(sensors: OwnSensors, camera: str) -> int:
    """Return the default `frozen_ms` of a robot's camera, whether or not it sends a video."""
    return min(max(sensors.limits_ms.get(camera, 0), FROZEN_MS), FROZEN_MS_MAX)


def limit_line(name: str, limit_ms: int) -> str:
    """Return the line that gives one of a model's sources a limit."""
    key = name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else json.dumps(name, ensure_ascii=False)
    return f"sensor_age_max_ms.{key} = {limit_ms} in [model]"


def _is_on_floor(sensor: SensorConfig) -> bool:
    keys = ("floor", "height_m") if is_camera(sensor) else ("scan",)
    return any(map(sensor.options.get, keys))


def _kinds_of(observer: ObserverConfig, sensor: SensorConfig | None) -> frozenset[str]:
    """Return the kinds that an observer reports, in the fleet's words; none if it reports all."""
    listed = observer.kinds or (sensor.options.get("kinds") if sensor and is_camera(sensor) else ())
    kinds = [kind_name(str(kind)) for kind in listed] if isinstance(listed, list | tuple) else []
    return frozenset(observer.renames.get(kind, kind) for kind in kinds)
