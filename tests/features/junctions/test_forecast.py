"""The traffic forecaster's features, and the comparison of forecasts with measured values."""

import msgspec
import numpy as np
import pytest

from flockmq.features.junctions import forecast
from flockmq.features.junctions.features import INPUT_SHAPE
from flockmq.features.junctions.forecast import Judge, Judged
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.contract.messages import JunctionReading
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.world.reducer import World
from flockmq_agent.world.snapshot import Heard


def reading(tick_s, standing=3):
    return JunctionReading(
        tick_s=tick_s, phase=0, standing=(standing,) * 4, vehicles=(5,) * 4, speed_mps=(2.0,) * 4, at_ms=0
    )  # fmt: skip


def world(**readings):
    snapshot = World("s", "j-1-1").snapshot()
    heard = {
        (name, "junction"): Heard(msgspec.to_builtins(value), 5, 0)
        for name, value in readings.items()
    }
    return type("Snapshot", (), {"all_readings": heard, "of": snapshot})()


def filled(features):
    out = np.full(INPUT_SHAPE, np.nan, dtype=np.float32)
    features.fill(out)
    assert np.isfinite(out).all()
    return out


def test_upstream_junction_is_unknown_after_a_silence():
    features = forecast.make("j-1-1", {})
    features.note(Observation(0, reading(100.0), ()), world())
    alone = filled(features)
    assert features.state_age_ns() == 0
    features.note(Observation(0, reading(101.0), ()), world(**{"j-0-1": reading(100.0)}))
    together = filled(features)
    assert (alone[0, -1] != together[0, -1]).any()
    assert features.state_age_ns() > 0
    features.note(Observation(0, reading(110.0), ()), world(**{"j-0-1": reading(100.0)}))
    assert (filled(features)[0, -1] == alone[0, -1]).all()


def test_long_queues_are_harder_to_forecast():
    features = forecast.make("j-1-1", {})
    few, many = (np.array([[standing, 0.0, -0.1, 2.0]]) for standing in (1.0, 9.0))
    assert features.doubt(few) < features.doubt(many)


def test_forecaster_skips_readings_of_other_sensors():
    features = forecast.make("j-1-1", {})
    assert features.note(Observation(0, reading(100.0), ()), world())
    before = filled(features)
    assert features.note(Observation(0, {"charge_percent": 80}, None, "battery"), world()) is False
    assert (filled(features) == before).all()


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (
            {"junction": "nowhere"},
            r"has no junction .*; a model of your own needs inputs or features in \[model\]",
        ),
        ({"network": "/nonexistent"}, "cannot be read"),
    ],
)
def test_missing_road_network_is_explained(options, reason):
    with pytest.raises(ModelMissing, match=reason):
        forecast.make("j-1-1", options)


def test_invalid_road_network_is_explained(tmp_path):
    path = tmp_path / "network.json"
    path.write_text("[1, 2]")
    with pytest.raises(ModelMissing, match="not a road network"):
        forecast.make("j-1-1", {"network": str(path)})


def test_forecast_is_only_compared_at_its_time():
    judge = Judge(30.0)
    judge.forecast(10.0, [1, 1], [2.5, 4.0])
    judge.forecast(11.0, [0, 0], [1.0, 1.0])
    assert judge.came(39.0, [3, 3]) is None
    assert judge.came(40.0, [3, 3]) == Judged(0.5 + 1.0, 2 + 2, 2)
    assert judge.came(45.0, [3, 3]) is None  # the moment of the second one was missed


def test_forecasts_are_compared_after_the_clock_was_set_back():
    judge = Judge(30.0)
    judge.forecast(9_000.0, [1], [2.0])
    assert judge.came(5.0, [1]) is None
    judge.forecast(5.0, [1], [2.0])
    assert judge.came(35.0, [2]) == Judged(0.0, 1, 1)


def test_readings_rarely_come_at_the_exact_second_of_a_forecast():
    judge = Judge(30.0)
    for made_at_s in (0.01, 1.02):
        judge.forecast(made_at_s, [1], [2.0])
    assert judge.came(30.0, [2]) is None
    assert judge.came(30.98, [2]) == Judged(0.0, 1, 1)
    assert judge.came(35.0, [2]) is None  # long after the second


def test_forecasts_with_a_long_horizon_are_compared():
    judge, judged = Judge(600.0), 0
    for second in range(2_000):
        judged += judge.came(float(second), [1]) is not None
        judge.forecast(float(second), [1], [1.0])
    assert judged > 256
    assert len(judge._pending) <= 256


def test_unknown_option_is_reported(caplog):
    forecast.make("j-1-1", {"netwrk": "town.json"})
    assert "netwrk is unknown and ignored; known keys: junction, network" in caplog.text
