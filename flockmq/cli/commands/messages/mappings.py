"""`flockmq messages map`: shows what a sensor's `scan` or `pose` makes of sample messages."""

from __future__ import annotations

import os
import sys
import time
from typing import TYPE_CHECKING

import msgspec

from flockmq.cli.output.text import print_line, printable
from flockmq.features.floor_tracker.scan_placer import ScanPlacer
from flockmq.features.mqtt_sensors.mappings.sensor import PositionSensor
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.optional_names.factory_names import MQTT_FACTORY
from flockmq_agent.sensors.factory import make_sensors
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.sensor import Observation


def try_mappings(path: Path, words: Sequence[str]) -> bool:
    """Print what each mapping knows after some messages, and return whether nothing was refused.

    Args:
        path: The device's configuration.
        words: Topics and payloads in turn. Without any, standard input has a topic and its payload in each line.

    Raises:
        AgentError: The configuration is invalid, or no mapping reads the messages.
    """
    config = load(path)
    tables = tuple(table for table in config.sensors if table.factory == MQTT_FACTORY)
    all_sensors = make_sensors(msgspec.structs.replace(config, sensor=tables), None)
    sensors = {
        n or UNNAMED: sensor
        for n, sensor in all_sensors.items()
        if isinstance(sensor, PositionSensor)
    }
    if not sensors:
        raise ConfigError(f"{path} has no sensor with scan or pose; see docs/features/mappings.md")
    problems = _feed(sensors, _messages(words))
    floor = config.floor or FloorConfig()
    poses = PoseHistory(floor)
    observations = {name: sensors[name].observation() for name in problems}
    for name, observation in observations.items():
        if observation and observation.reading:
            poses.add(observation.reading, observation.captured_ns)
            problems[name].append(sensors[name].problem or poses.problem)
    for name, observation in observations.items():
        sensor_problems = problems[name]
        sensor_problems.append(sensors[name].problem)
        lines = list(_lines(observation, name, floor, poses, sensor_problems))
        lines += [f"refused: {problem}" for problem in dict.fromkeys(sensor_problems) if problem]
        for line in lines or ["nothing is in view" if observation else "jq gives no result"]:
            print_line(printable(f"{name}: {line}"))
    return not any(map(any, problems.values()))


def _messages(words: Sequence[str]) -> list[tuple[str, bytes]]:
    if len(words) % 2 or (not words and sys.stdin.isatty()):
        raise ConfigError("each message needs a topic and a payload; put the payload in quotes")
    if words:
        return list(zip(words[::2], map(os.fsencode, words[1::2]), strict=True))
    lines = (line.strip().partition(" ") for line in sys.stdin)
    return [(topic, os.fsencode(payload)) for topic, _, payload in lines]


def _feed(
    sensors: dict[str, PositionSensor], messages: list[tuple[str, bytes]]
) -> dict[str, list[str]]:
    """Pass on the messages, and return the problem after each, for every sensor that reads any."""
    problems: dict[str, list[str]] = {}
    for topic, payload in messages:
        for name, sensor in sensors.items():
            for number, topic_filter in enumerate(sensor.client_filters):
                if topic_matcher(topic_filter)(topic):
                    sensor.on_dated_message(
                        number, topic, payload, time.monotonic_ns(), retained=False
                    )
                    sensor.map_waiting()
                    problems.setdefault(name, []).append(sensor.problem)
    if not problems:
        filters = ", ".join(
            topic_filter for sensor in sensors.values() for topic_filter in sensor.client_filters
        )
        raise ConfigError(f"no mapping reads these messages; use a topic that matches {filters}")
    return problems


def _lines(
    seen: Observation | None, name: str, floor: FloorConfig, poses: PoseHistory, problems: list[str]
) -> Iterator[str]:
    """Yield a pose or the objects of a scan, as the floor would have them. What it refuses is added to `problems`."""
    if seen and seen.reading and "x_m" in seen.reading:
        yield "pose at ({x_m:.2f}, {y_m:.2f}), heading {heading_rad:.2f}".format_map(seen.reading)
    if seen and seen.sightings is not None:
        observer = floor.observers.get(name, ObserverConfig())
        placer = ScanPlacer(floor, observer, poses, lambda _, why: problems.append(why))
        for detection in placer.place(seen.sightings, seen.floor, seen.captured_ns).detections:
            yield (
                f"{detection.kind} {detection.id}".rstrip()
                + f" at ({detection.x_m:.2f}, {detection.y_m:.2f})"
            )
