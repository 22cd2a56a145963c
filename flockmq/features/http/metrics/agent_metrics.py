"""Prometheus metrics of a device's agent: its view of the fleet, its sensors, its model and its HTTP server."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.http.metrics.families import count, counts, gauge, gauges
from flockmq_agent.core.reports.process_usage import rss_mb

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq.features.http.metrics.families import Families
    from flockmq_agent.world.reducer import World

_SKIPPED: Final = ("superseded", "late", "stale", "failed")
"""Reasons why a reading led to no result, as `inference/loop_counters.py` counts them."""


def world_metrics(world: World) -> Families:
    """Return the metrics that come from the world: the fleet and this device's resources."""
    snapshot, counted = world.snapshot(), world.statistics()
    alive = len(snapshot.alive(time.monotonic_ns()))
    devices = {"alive": alive, "silent": len(snapshot.peers) - alive}
    yield gauges("devices", "Other devices, alive (up) or silent (lost)", "state", devices)
    yield gauge("obstacles", "Objects that the device knows", snapshot.object_count())
    yield counts(
        "world_messages",
        "Messages that the world has read, by topic class and outcome; other has only the topics that a part reads",
        "class outcome",
        {
            (name, outcome.value): n
            for name, outcomes in counted.outcomes.items()
            for outcome, n in outcomes.items()
        },
    )
    heard = snapshot.resources.get(world.device)
    own = heard.message if heard is not None else None
    lag_s = own.loop_lag_ms / 1000 if own is not None else None
    yield gauge("event_loop_lag_seconds", "Maximum recent delay of the event loop", lag_s)
    celsius = own.temperature_c if own is not None else None
    yield gauge("temperature_celsius", "The CPU's temperature", celsius)


def report_metrics(report: Mapping[str, Any]) -> Families:
    """Return the metrics whose only source is the device's report."""
    yield gauges(
        "device_info",
        "Always 1; the labels describe the device",
        "device site",
        {(report["device"], report["site"]): 1},
    )
    yield gauges(
        "model_info",
        "Always 1; the labels are the model's version and its state",
        "model version state",
        {key: 1 for name, model in report["models"].items() for key in _versions(name, model)},
    )
    yield gauges(
        "forecast_error",
        "Mean absolute error of the forecasts of a version since the device started",
        "model version",
        {
            (name, version): error
            for name, model in report["models"].items()
            for version, error in model.get("errors", {}).items()
        },
    )
    worker = report["worker"]
    yield count("inferences", "Inferences that the model has run", worker.get("inferences"))
    skipped = {name: worker[name] for name in _SKIPPED if name in worker} | worker.get(
        "dropped", {}
    )
    yield counts("skipped_readings", "Readings without a result", "reason", skipped)
    lost = worker.get("workers_lost")
    yield count("lost_workers", "Model processes that crashed or hung", lost)
    pid = worker.get("pid")
    memory_bytes = rss_mb(pid) * 1e6 if pid else None
    yield gauge("worker_resident_memory_bytes", "Memory of the model's process", memory_bytes)
    together = report.get("together") or {"serves": {}}
    yield counts(
        "shared_inferences",
        "Inference requests of other devices, by model and outcome",
        "model outcome",
        {
            (model, outcome): n
            for model, served in together["serves"].items()
            for outcome, n in {"served": served["served"], **served["refused"]}.items()
        },
    )
    yield from _sensor_metrics(report)
    yield from _command_metrics(report.get("commands", ()))
    http = report["http"]
    yield gauge("http_connections", "Open HTTP connections", http["connections"])
    yield counts(
        "http_refused_connections", "Closed or refused connections", "reason", http["refused"]
    )
    refused = http["refused_requests"]
    yield counts("refused_requests", "Refused inference requests of programs", "reason", refused)


def _command_metrics(commands: Sequence[Mapping[str, Any]]) -> Families:
    ages_s = {c["topic"]: c["age_ms"] / 1000 for c in commands if c["age_ms"] is not None}
    yield gauges(
        "command_age_seconds", "Age of the oldest evidence behind a command", "topic", ages_s
    )
    active = {command["topic"]: bool(command["why"]) for command in commands}
    yield gauges("command_fallback_active", "1 while a command uses its fallback", "topic", active)
    fallbacks = {command["topic"]: command["fallbacks"] for command in commands}
    yield counts("command_fallbacks", "Switches from a result to the fallback", "topic", fallbacks)


def _sensor_metrics(report: Mapping[str, Any]) -> Families:
    """Return the metrics of the sensors. Named sensors have their name as a label."""
    sensors = report.get("sensors")
    if sensors is None:
        sensor = report.get("sensor") or {"state": None, "counters": {}}
        yield gauge(
            "sensor_delivering",
            "1 if the sensor is delivering data",
            sensor["state"] and sensor["state"] == "delivering",
        )
        yield counts("sensor_events", "What the sensor has counted", "event", sensor["counters"])
        return
    states = {name: sensor["state"] == "delivering" for name, sensor in sensors.items()}
    yield gauges("sensor_delivering", "1 if the sensor is delivering data", "sensor", states)
    events = {
        (name, event): n
        for name, sensor in sensors.items()
        for event, n in sensor["counters"].items()
    }
    yield counts("sensor_events", "What the sensor has counted", "sensor event", events)


def _versions(name: str, model: Mapping[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Yield (name, version, state) for the running version, and for the version in the model's last status."""
    running, about = model["version"], model["about"]
    if running is not None and running != about:
        yield name, running, "active"
    yield name, about or "", model["state"]
