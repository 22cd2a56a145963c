"""Builds the final result of a run, and decides whether it passed.

A run passes if the devices converged, no event is missing or duplicated, and no figure is null. A figure is null if it
was not observed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.apps.city.measure.ledger import EventLedger
    from flockmq.cli.apps.city.measure.recorder import Recorder
    from flockmq.cli.apps.demo.device_messages import ModelActive

Result: TypeAlias = dict[str, Any]


@dataclass(slots=True)
class RunOutcome:
    """Results of a run besides the devices' records.

    Attributes:
        began_ns: When all devices were linked.
        ended_ns: When the sensors had stopped.
        compared_ns: When the digests had been read.
        command_ns: When the command was started.
        digests: Digest of each device's world, all at one hybrid time.
        rss_mb: Peak memory of each device.
        cpu_percent: Average CPU usage of each device.
    """

    command_ns: int
    began_ns: int = 0
    ended_ns: int = 0
    compared_ns: int = 0
    digests: Mapping[str, str] = field(default_factory=dict)
    rss_mb: Mapping[str, float] = field(default_factory=dict)
    cpu_percent: Mapping[str, float] = field(default_factory=dict)

    def converged(self, devices: tuple[str, ...]) -> bool:
        """Return whether all devices have the same digest."""
        return set(self.digests) == set(devices) and len(set(self.digests.values())) == 1


def build(devices: tuple[str, ...], recorder: Recorder, outcome: RunOutcome) -> Result:
    """Build the final result."""
    ledger = recorder.ledger
    first_ns = recorder.first_forecast_ns
    phases = {
        "obstacle_to_state_steady": ledger.steady,
        "obstacle_to_state_catching_up": ledger.catching_up,
    }
    return {
        "devices": len(recorder.ready),
        "seconds": round((outcome.ended_ns - outcome.began_ns) / 1e9, 1),
        "links": len(ledger.links.up()),
        "obstacles": {
            "published": ledger.published or None,
            "delivered": ledger.delivered or None,
            "expired": ledger.expired(outcome.compared_ns),
            "missing": ledger.missing(),
            "duplicated": ledger.duplicated,
            "rebuilt": ledger.rebuilt,
        },
        "latency_ms": {
            "obstacle_to_state": _percentiles(ledger.latency.percentile_ms),
            "obstacle_to_subscribers": _percentiles(ledger.subscribers.percentile_ms),
            "capture_to_decision": _percentiles(recorder.decided.percentile_ms),
            # A short run may have no steady phase.
            **{
                name: _percentiles(latencies.percentile_ms)
                for name, latencies in phases.items()
                if latencies.count
            },
        },
        "late": {"count": ledger.late.count, "max_ms": _round(ledger.late.max_ns / 1e6)},
        "faults": _faults(ledger, outcome.began_ns),
        "digests": {name: outcome.digests.get(name) for name in devices},
        "converged": outcome.converged(devices),
        "models": {name: _model(recorder.active.get(name)) for name in devices},
        "forecast": {
            "count": recorder.scored,
            "mae": _mean(recorder.error, recorder.scored_values),
            "mae_persistence": _mean(recorder.persistence_error, recorder.scored_values),
        },
        "rss_mb": {name: _round(outcome.rss_mb.get(name), 1) for name in devices},
        "cpu_percent": {name: _round(outcome.cpu_percent.get(name), 1) for name in devices},
        "first_forecast_s": None
        if first_ns is None
        else _round((first_ns - outcome.command_ns) / 1e9),
    }


def has_passed(result: Result) -> bool:
    """Return whether the run passed."""
    obstacles = result["obstacles"]
    promised = obstacles["missing"] == 0 and obstacles["duplicated"] == 0
    return bool(result["converged"] and promised and _observed(result))


def format_result(result: Result) -> str:
    """Format the result as a few lines of text."""
    agreement = "all devices agree" if result["converged"] else "the devices do not agree"
    counts = ("published", "delivered", "missing", "duplicated")
    return "\n".join([*_figures(result, counts), agreement])


def format_interrupted(result: Result) -> str:
    """Format the figures of a run that was interrupted. Events may still have been in transit."""
    lines = _figures(result, ("published", "delivered", "duplicated"))
    return "\n".join([f"{result['seconds']:.0f} s", *lines])


_LATENCIES: Final = {
    "obstacle_to_state": "object to state",
    "obstacle_to_subscribers": "object to subscribers",
    "capture_to_decision": "capture to result",
    "obstacle_to_state_steady": "object to state, away from faults",
    "obstacle_to_state_catching_up": "object to state, while catching up",
}
"""Display text for the latency keys of the JSON result."""


def _figures(result: Result, counts: tuple[str, ...]) -> list[str]:
    obstacles, latency = result["obstacles"], result["latency_ms"]
    return [
        "object events: " + ", ".join(f"{obstacles[count] or 0} {count}" for count in counts),
        *(
            f"{_LATENCIES[name]}: p50 {p['p50']} ms, p99 {p['p99']} ms"
            for name, p in latency.items()
        ),
        *(
            f"{f['name']} at {f['at_s']} s: "
            + ("not healed yet" if f["healed_ms"] is None else f"healed in {f['healed_ms']} ms")
            for f in result["faults"]
        ),
    ]


def _observed(value: Any) -> bool:
    if isinstance(value, dict):
        return all(map(_observed, value.values()))
    if isinstance(value, list):
        return all(map(_observed, value))
    return value is not None


def _faults(ledger: EventLedger, began_ns: int) -> list[Result]:
    return [
        {
            "kind": fault.kind,
            "name": fault.name,
            "at_s": round((fault.window.begin_ns - began_ns) / 1e9, 1),
            "healed_ms": _round(ledger.healed_ms(fault), 1),
        }
        for fault in ledger.faults
    ]


def _model(active: ModelActive | None) -> Result | None:
    if active is None:
        return None
    return {"name": active.name, "version": active.version, "digest": active.sha256}


def _percentiles(percentile_ms: Any) -> Result:
    return {"p50": _round(percentile_ms(50)), "p99": _round(percentile_ms(99))}


def _mean(total: float, count: int) -> float | None:
    return _round(total / count) if count else None


def _round(value: float | None, digits: int = 3) -> float | None:
    return None if value is None else round(value, digits)
