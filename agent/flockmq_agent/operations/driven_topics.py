"""Says which topics a model produces or drives on a device. This module does no I/O.

A version of the model can have ended only an agent that subscribes to one of them. The topics follow from the device's
own settings, so a rule that only another device has is not seen.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from flockmq_agent.contract.local_topics import (
    FLOOR_TOPIC,
    LABEL_TOPIC,
    OBSTACLES_TOPIC,
    WORLD_TOPIC,
)
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.world.values.paths import parse_path
from flockmq_broker.api.mqtt import levels_overlap

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.core.config.device_config import Config


def reads_any(filters: Collection[str], driven: Collection[str]) -> bool:
    """Return whether subscriptions to `filters` get messages on one of the topic filters in `driven`."""
    return any(
        # The world is built only for a client that subscribes to exactly its topic.
        own == other if other == WORLD_TOPIC else levels_overlap(own.split("/"), other.split("/"))
        for own in filters
        for other in driven
    )


def driven_topics(config: Config, model: str) -> set[str]:
    """Return filters for the results of a model, and for all that the device derives from them, step by step."""
    driven = {WORLD_TOPIC, *_results(config, model)}
    derived = list(_derivations(config))
    while more := {
        topic
        for sources, topics in derived
        if reads_any(sources, driven)
        for topic in topics
        if topic not in driven
    }:
        driven |= more
    return driven


def _results(config: Config, model: str) -> Iterator[str]:
    """Yield the topics that a model's results reach without a rule or command. Every device runs the same version."""
    site, ask = f"flock/v1/{config.site}", config.ask
    is_adviser = ask is not None and model in {ask.gate, ask.teacher, *ask.experts}
    cameras = [
        sensor
        for sensor in config.sensors
        if is_camera(sensor) and (is_adviser or sensor.options.get("detector") == model)
    ]
    for camera in cameras:
        yield from (f"{site}/{kind}/+/{camera.name or '+'}" for kind in ("sensor", "picture"))
    if cameras:
        yield from (f"{site}/{kind}/#" for kind in ("obstacle", "tracks"))
        yield from (OBSTACLES_TOPIC, f"{FLOOR_TOPIC}#")
    names = {model}
    if (main := config.model) is not None:
        is_input = re.search(rf"inference/[^/]+/({model}|\+)/", str(main.options))
        if cameras or is_adviser or is_input:
            names.add(main.name)
    for name in names:
        yield f"{site}/inference/+/{name}"
        if config.share is not None or config.learn is not None:
            yield LABEL_TOPIC + name


def _derivations(config: Config) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the topics that each command, rule and hourly count reads, and those that it publishes on."""
    site = f"flock/v1/{config.site}"
    for table in config.command:
        command = table.for_device(config.device)
        topics = [command.topic, *([command.pause.topic] if command.pause else [])]
        if command.curve:
            yield [f"{site}/tracks/#"], topics
        elif config.model is not None:
            yield [f"{site}/inference/+/{config.model.name}"], topics
    for rule in config.rule:
        published = (re.sub(r"[^/]*\{[^/]*", "+", message.topic) for message in rule.publish)
        yield _topics_of(rule.when, config), [f"{site}/alert/{rule.name}/#", *published]
    for hourly in config.hourly:
        yield _topics_of(hourly.count, config), [f"{site}/hourly/+/{hourly.name}"]


def _topics_of(text: str, config: Config) -> list[str]:
    path = parse_path(text, config.device).argument
    return [path.name if path.kind == "retained" else path.topic_filter(config.site)]
