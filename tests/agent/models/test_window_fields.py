"""Windows of readings, texts and fixed values in inputs that device.toml fills."""

import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import InputIncomplete, InputRefused
from flockmq_agent.inference.local import field_inputs as module
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, count, measurement

RMS, PEAK = "sensor/pump/motor/rms", "sensor/pump/motor/peak"
S = 1_000_000_000


class Fed:
    """Features for one input, `x`, that hear messages as a device does, at times of the test."""

    def __init__(self, monkeypatch, x, shape=(1, 3, 2), free=(0,), dtype="float32"):
        self.fields = make("pump", {"inputs": {"x": x}})
        self.world = World(SITE, "pump")
        self.now_ns = time.monotonic_ns()
        clock = SimpleNamespace(monotonic_ns=lambda: self.now_ns)
        monkeypatch.setattr(module, "time", clock)
        self.fields.fit([TensorInfo(shape, dtype, name="x", open=free)])

    def hear(self, *messages, after_s=0.0):
        """Return whether the model should run."""
        self.now_ns += int(after_s * S)
        self.world.apply_batch(messages, self.now_ns)
        return self.fields.hear(messages, self.world.snapshot())

    def x(self):
        self.fields.note(None, self.world.snapshot())
        return np.asarray(self.fields.inputs()["x"]).tolist()

    def age_s(self):
        self.x()
        return self.fields.state_age_ns() / S


def motor(**values):
    motor.number += 1  # a later message of the same writer
    return measurement("pump", "motor", at=motor.number, **values)


motor.number = 0


def test_window_has_the_last_readings_even_if_several_come_at_once(monkeypatch):
    fed = Fed(monkeypatch, {"last": 3, "of": [RMS, PEAK]})
    assert fed.hear(motor(rms=1, peak=10))
    with pytest.raises(
        InputIncomplete, match=r"^inputs\.x: 1 of 3 readings have arrived; the model"
    ):
        fed.x()
    assert fed.hear(motor(rms=2, peak=20), motor(rms=3, peak=30), motor(rms=4, peak=40))
    assert fed.x() == [[[2, 20], [3, 30], [4, 40]]]
    assert not fed.hear(measurement("pump", "gas", ppm=1))
    fed.now_ns += 5 * S
    assert fed.age_s() == 5


@pytest.mark.parametrize(
    ("shape", "free", "wanted"),
    [
        ((1, 3, 2), (0,), [[[1, 4], [2, 5], [3, 6]]]),
        ((1, 1, 2), (0, 1), [[[1, 4], [2, 5], [3, 6]]]),  # the file leaves the window open
        ((1, 2, 3), (), [[[1, 2, 3], [4, 5, 6]]]),
        ((1, 6), (0,), [[1, 4, 2, 5, 3, 6]]),
        ((6,), (), [1, 4, 2, 5, 3, 6]),
        ((1, 1, 3, 2), (), [[[[1, 4], [2, 5], [3, 6]]]]),
        ((1, 2, 3, 1), (), [[[[1], [2], [3]], [[4], [5], [6]]]]),
        ((1, 2), (0,), [[1, 4], [2, 5], [3, 6]]),  # a batch
    ],
)
def test_window_takes_the_shape_of_the_model(monkeypatch, shape, free, wanted):
    fed = Fed(monkeypatch, {"last": 3, "of": [RMS, PEAK]}, shape, free)
    fed.hear(*(motor(rms=n, peak=n + 3) for n in (1, 2, 3)))
    assert fed.x() == wanted


def test_window_that_does_not_fit_is_named_at_the_first_reading(monkeypatch):
    fed = Fed(monkeypatch, {"last": 4, "of": [RMS, PEAK]})
    fed.hear(motor(rms=1, peak=1))
    with pytest.raises(InputRefused) as refused:
        fed.x()
    assert refused.value.reason == (
        "inputs.x: 4 readings of 2 values do not fit the model, which takes (any, 3, 2); change the key `last` or `of`"
    )


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"rms": None}, f"there is no value at {RMS}"),
        ({}, f"there is no value at {RMS}"),
        ({"rms": "off"}, f'{RMS} is text, "off", but the model takes numbers; publish a number'),
        ({"rms": "21.5 °C"}, f'{RMS} is text, "21.5 °C"'),
        ({"rms": {"a": 1}}, f"{RMS} is an object"),
        ({"rms": "x" * 65}, f"{RMS} is a text of 65 characters, and a window takes at most 64"),
        ({"rms": [1] * 30_000}, "3 readings of 30000 values are too many"),
    ],
)
def test_bad_reading_is_left_out_and_named(monkeypatch, values, reason):
    fed = Fed(monkeypatch, {"last": 3, "of": RMS}, (1, 3))
    fed.hear(*(motor(rms=n) for n in (1, 2, 3)))
    assert fed.hear(motor(**values))
    with pytest.raises(InputRefused, match=reason):
        fed.x()
    fed.hear(motor(rms=4))
    assert fed.x()[0][-2:] == [3, 4]


def test_numbers_may_be_written_as_text(monkeypatch):
    fed = Fed(monkeypatch, {"last": 3, "of": RMS}, (1, 3))
    fed.hear(*(motor(rms=n) for n in (1, "21,5", "ON")))
    assert fed.x() == [[1, 21.5, 1]]


def test_spaced_window_joins_sensors_with_different_rates(monkeypatch):
    celsius = "sensor/hall/air/celsius"
    fed = Fed(monkeypatch, {"last": 3, "of": [RMS, celsius], "every_s": 1})
    fed.hear(motor(rms=0))
    with pytest.raises(InputRefused, match=f"there is no value at {celsius}"):
        fed.x()
    assert fed.hear(measurement("hall", "air", celsius=20))
    heard = [fed.hear(motor(rms=n), after_s=0.25) for n in range(1, 9)]
    assert heard == [False, True, False, False, False, True, False, False]
    assert fed.x() == [[[0, 20], [2, 20], [6, 20]]]


def test_late_and_early_readings_of_the_same_pace_are_all_in_a_spaced_window(monkeypatch):
    fed = Fed(monkeypatch, {"last": 4, "of": RMS, "every_s": 0.1}, (1, 4))
    begun_ns = fed.now_ns
    for n, late_s in enumerate([0, 0.04, -0.03, 0.04, -0.04, 0.02]):
        due_ns = begun_ns + int((0.1 * n + late_s) * S)
        assert fed.hear(motor(rms=n), after_s=(due_ns - fed.now_ns) / S)
    assert fed.x() == [[2, 3, 4, 5]]


def test_pause_in_a_spaced_window_makes_it_old_until_it_has_passed(monkeypatch):
    fed = Fed(monkeypatch, {"last": 3, "of": RMS, "every_s": 1}, (1, 3))
    fed.hear(motor(rms=0))
    fed.hear(motor(rms=1), after_s=1)
    fed.hear(motor(rms=2), after_s=60)
    assert fed.x() == [[1, 1, 2]]
    assert fed.age_s() == 58
    fed.hear(motor(rms=3), after_s=1)
    fed.hear(motor(rms=4), after_s=1)
    assert fed.x() == [[2, 3, 4]]
    assert fed.age_s() == 0


def test_texts_totals_and_fixed_values_fill_inputs(monkeypatch):
    states = {"last": 2, "of": "sensor/hall/door/state"}
    fed = Fed(monkeypatch, [states, {"value": "at {device}"}], (1, 3), dtype="str")
    fed.hear(*(measurement("hall", "door", at=n, state=s) for n, s in ((1, "open"), (2, "shut"))))
    assert fed.x() == ["open", "shut", "at pump"]
    fed.hear(measurement("hall", "door", at=3, state=True))
    with pytest.raises(
        InputRefused,
        match=r"state is true, but the model takes text; give a text for both states, as",
    ):
        fed.x()

    fed.hear(measurement("hall", "door", at=4, state=7.5))
    with pytest.raises(InputRefused, match=r"state is the number 7.5, but the model takes text"):
        fed.x()
    fed.hear(*(measurement("hall", "door", at=n, state=s) for n, s in ((5, 101), (6, "102"))))
    assert fed.x() == ["101", "102", "at pump"]

    fed = Fed(monkeypatch, {"last": 2, "of": "count/sold", "every_s": 1}, (1, 2))
    fed.hear(count("j-2", {"1": (7, 2)}, name="sold"))
    fed.hear(count("j-2", {"1": (9, 2)}, name="sold"), after_s=1)
    assert fed.x() == [[5, 7]]


def test_true_and_false_may_have_names(monkeypatch):
    named = {"of": "sensor/hall/door/contact", "on": "closed", "off": "open"}
    fed = Fed(monkeypatch, [named, {"last": 2, **named}], (1, 3), dtype="str")
    for at, contact in enumerate((True, False)):
        fed.hear(measurement("hall", "door", at=at, contact=contact))
    assert fed.x() == ["open", "closed", "open"]


@pytest.mark.parametrize(
    ("x", "reason"),
    [
        (
            {"last": 0, "of": RMS},
            r"`last` is 0; write how many readings the model takes, from 1 to",
        ),
        ({"last": -1, "of": RMS}, "`last` is -1; write how"),
        ({"last": 1e9, "of": [RMS, PEAK]}, r"`last` is 1000000000\.0; write .* from 1 to 32768"),
        ({"last": 2.5, "of": RMS}, r"`last` is 2\.5; write how"),
        ({"last": "64", "of": RMS}, "`last` is '64'; write how"),
        ({"last": True, "of": RMS}, "`last` is True; write how"),
        ({"last": float("inf"), "of": RMS}, "`last` is inf; write how"),
        ({"last": 4}, "`of` lists no values; write { last = 64, of = "),
        ({"last": 4, "of": []}, "`of` lists no values"),
        ({"last": 4, "of": "sensor/+/motor/rms"}, "may match several values"),
        ({"last": 4, "of": RMS, "every": 1}, "every is unknown; write { value = "),
        ({"last": 4, "of": RMS, "every_s": "1s"}, "every_s is '1s'; write seconds from"),
        ({"last": 4, "of": RMS, "every_s": 0}, "every_s is 0; write seconds from"),
        ({"last": 4, "of": [RMS, "sensor/a/b/c"]}, "arrive in different messages; add every_s"),
        ({"last": 4, "of": "count/sold"}, "count/sold is a total, not a reading; add every_s"),
        ({"of": RMS}, "add `last` .the number of readings., or `on` and `off`"),
        ({"of": RMS, "on": "a"}, "`on` and `off` must both be text; write { of = "),
        ({"of": RMS, "on": 1, "off": 0}, "`on` and `off` must both be text"),
        ({"of": RMS, "value": 1}, "value is unknown; write { value = "),
        ({}, "it is empty; write { value = "),
        ({"value": [1]}, r"value is \[1\]; write a number or a text"),
        ({"value": 1}, "inputs has only fixed values, so the model would never run; add a path"),
        (5, "x is not a list of paths; write x = .* or x = { value = 21.5 }"),
    ],
)
def test_wrong_settings_are_explained(x, reason):
    with pytest.raises(ConfigError, match=reason):
        make("a", {"inputs": {"x": x}})
