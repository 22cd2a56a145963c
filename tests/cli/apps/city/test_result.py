"""The final result: its keys, which figures are null, and when a run passes."""

import copy

import pytest

from flockmq.cli.apps.city.measure.ledger import EventLedger
from flockmq.cli.apps.city.measure.recorder import Recorder
from flockmq.cli.apps.city.measure.result import (
    RunOutcome,
    build,
    format_interrupted,
    format_result,
    has_passed,
)
from flockmq.cli.apps.demo.device_messages import (
    DecisionMade,
    DeviceReady,
    EventPublished,
    EventReceived,
    ForecastScored,
    LinkChanged,
    ModelActive,
)

S = 1_000_000_000
MS = 1_000_000
DEVICES = ("a", "b")


@pytest.fixture
def recorder():
    recorder = Recorder(DEVICES, EventLedger(DEVICES, 60 * S))
    tell = recorder.record
    for device, peer in (("a", "b"), ("b", "a")):
        tell(device, DeviceReady(1 * S))
        tell(device, LinkChanged(peer, True, 1 * S))
        tell(device, ModelActive("forecaster", "1", f"{device}1"))
        tell(device, DecisionMade(5 * S, 2 * MS))
    recorder.ledger.on_all_linked(2 * S)
    tell("a", EventPublished("a/1", 3 * S, 3 * S + MS))
    tell("b", EventReceived("a", "a/1", 3 * S + 4 * MS, False))
    fault = recorder.ledger.cut(frozenset("b"), 4 * S)
    tell("a", EventPublished("a/2", 5 * S, 5 * S + MS))
    recorder.ledger.end_fault(fault, 6 * S)
    tell("b", EventReceived("a", "a/2", 6 * S + 500 * MS, False))
    tell("b", EventReceived("a", "a/2", 7 * S, True))
    tell("b", ForecastScored(3.0, 5.0, 4))
    tell("a", ForecastScored(1.0, 7.0, 4))
    recorder.ledger.finish(12 * S)
    return recorder


@pytest.fixture
def outcome():
    return RunOutcome(
        command_ns=1 * S,
        began_ns=2 * S,
        ended_ns=12 * S,
        compared_ns=12 * S,
        digests={"a": "d1", "b": "d1"},
        rss_mb={"a": 100.04, "b": 101.0},
        cpu_percent={"a": 10.0, "b": 11.06},
    )


def test_result_has_all_figures(recorder, outcome):
    result = build(DEVICES, recorder, outcome)
    latency = result.pop("latency_ms")
    assert result == {
        "devices": 2,
        "seconds": 10.0,
        "links": 1,
        "obstacles": {
            "published": 2,
            "delivered": 2,
            "expired": 0,
            "missing": 0,
            "duplicated": 0,
            "rebuilt": 1,
        },
        "late": {"count": 1, "max_ms": 1500.0},
        "faults": [{"kind": "cut", "name": "cut", "at_s": 2.0, "healed_ms": 500.0}],
        "digests": {"a": "d1", "b": "d1"},
        "converged": True,
        "models": {
            "a": {"name": "forecaster", "version": "1", "digest": "a1"},
            "b": {"name": "forecaster", "version": "1", "digest": "b1"},
        },
        "forecast": {"count": 2, "mae": 0.5, "mae_persistence": 1.5},
        "rss_mb": {"a": 100.0, "b": 101.0},
        "cpu_percent": {"a": 10.0, "b": 11.1},
        "first_forecast_s": 4.0,
    }
    assert set(latency) == {
        "obstacle_to_state",
        "obstacle_to_state_catching_up",
        "obstacle_to_subscribers",
        "capture_to_decision",
    }
    assert latency["obstacle_to_state"]["p99"] == pytest.approx(4, rel=0.01)
    assert latency["capture_to_decision"]["p50"] == pytest.approx(2, rel=0.01)


def test_good_run_passes(recorder, outcome):
    result = build(DEVICES, recorder, outcome)
    assert has_passed(result)
    lines = format_result(result).splitlines()
    assert lines[0] == "object events: 2 published, 2 delivered, 0 missing, 0 duplicated"
    assert lines[-1] == "all devices agree"


def test_interrupted_run_reports_no_missing_events(recorder, outcome):
    recorder.ledger.killed("b", 11 * S)
    lines = format_interrupted(build(DEVICES, recorder, outcome)).splitlines()
    assert lines[:2] == ["10 s", "object events: 2 published, 2 delivered, 0 duplicated"]
    assert lines[-2:] == ["cut at 2.0 s: healed in 500.0 ms", "kill b at 9.0 s: not healed yet"]


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (("converged",), False),
        (("obstacles", "missing"), 1),
        (("obstacles", "duplicated"), 1),
        (("faults", 0, "healed_ms"), None),
        (("latency_ms", "capture_to_decision", "p99"), None),
        (("models", "b"), None),
        (("first_forecast_s",), None),
    ],
)
def test_run_with_a_fault_or_an_unknown_figure_fails(recorder, outcome, path, value):
    result = copy.deepcopy(build(DEVICES, recorder, outcome))
    *parents, last = path
    inner = result
    for key in parents:
        inner = inner[key]
    inner[last] = value
    assert not has_passed(result)


@pytest.mark.parametrize("digests", [{}, {"a": "d1"}, {"a": "d1", "b": "d2"}])
def test_converged_requires_the_same_digest_on_all_devices(digests):
    assert not RunOutcome(0, digests=digests).converged(DEVICES)


def test_figures_that_were_not_observed_are_null():
    empty = build(DEVICES, Recorder(DEVICES, EventLedger(DEVICES, 60 * S)), RunOutcome(0))
    assert empty["obstacles"]["published"] is None
    assert empty["latency_ms"]["obstacle_to_state"] == {"p50": None, "p99": None}
    assert empty["forecast"] == {"count": 0, "mae": None, "mae_persistence": None}
    assert empty["models"] == empty["rss_mb"] == empty["digests"] == {"a": None, "b": None}
    assert empty["first_forecast_s"] is None
    assert not has_passed(empty)


def test_killed_device_runs_no_model(recorder):
    recorder.forget("b")
    assert set(recorder.active) == recorder.ready == {"a"}
