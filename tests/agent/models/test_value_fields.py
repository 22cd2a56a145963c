"""Inputs that device.toml fills from values of the fleet."""

import time

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import arrays_of
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, count, measurement

RMS, PEAK = "sensor/pump/motor/rms", "sensor/pump/motor/peak"


def filled(inputs, *heard):
    """Return the values for inputs after these messages."""
    fields = make("a", {"inputs": inputs})
    world = World(SITE, "a")
    world.apply_batch(heard, time.monotonic_ns())
    fields.note(None, world.snapshot())
    return {name: list(values) for name, values in fields.inputs().items()}


def test_inputs_have_the_values_at_their_paths_in_order():
    motor = measurement("pump", "motor", rms=0.1, peak=3, on=True, window=[1, 2.5, False])
    sold = count("j-2", {"1": (7, 2)}, name="sold")
    inputs = {"x": [PEAK, RMS, "sensor/pump/motor/on"], "y": "sensor/pump/motor/window"}
    assert filled({**inputs, "z": ["count/sold"]}, motor, sold) == {
        "x": [3.0, 0.1, 1.0],
        "y": [1.0, 2.5, 0.0],
        "z": [5.0],
    }


@pytest.mark.parametrize(
    ("reading", "reason"),
    [
        ({}, f"there is no value at {RMS}; publish one, or correct the path"),
        ({"rms": None}, f"there is no value at {RMS}"),
        ({"rms": "on"}, f'{RMS} is text, "on", but the model takes numbers; publish a'),
        ({"rms": {"left": 1}}, f"{RMS} is an object"),
        ({"rms": [[1], [2, 3]]}, f"{RMS} is an array"),
        ({"rms": [1, "2 mm"]}, f"{RMS} is text"),
        ({"rms": [1, None]}, f"{RMS} is null"),
    ],
)
def test_model_runs_on_no_made_up_value(reading, reason):
    with pytest.raises(InputRefused, match=reason) as refused:
        filled({"x": [RMS]}, measurement("pump", "motor", other=1, **reading))
    assert str(refused.value).startswith("inputs.x: ")


def test_wrong_path_is_named_with_those_that_exist():
    world, now_ns = World(SITE, "a"), time.monotonic_ns()
    fields = make("a", {"inputs": {"x": [RMS]}})
    reason = f"inputs.x: there is no value at {RMS}; publish one, or correct the path"
    assert fields.missing(world.snapshot()) == reason
    for message, known in (
        (measurement("hall", "air", celsius=1), "sensor/hall/air/celsius"),
        (measurement("pump", "gas", ppm=1), "sensor/pump/gas/ppm"),
        (
            measurement("pump", "motor", a=1, b={"c": 2}),
            "sensor/pump/motor/a, sensor/pump/motor/b.c",
        ),
    ):
        world.apply(message, now_ns)
        assert fields.missing(world.snapshot()) == f"{reason}; similar paths that exist: {known}"
    world.apply(measurement("pump", "motor", at=1, rms=1), now_ns)
    assert not fields.missing(world.snapshot())


def test_age_is_that_of_the_oldest_value():
    fields, world = make("a", {"inputs": {"x": [RMS, "sensor/pump/gas/ppm"]}}), World(SITE, "a")
    now_ns = time.monotonic_ns()
    world.apply(measurement("pump", "motor", rms=1), now_ns - 5_000_000_000)
    world.apply(measurement("pump", "gas", ppm=1), now_ns)
    fields.note(None, world.snapshot())
    fields.inputs()
    assert 5_000_000_000 <= fields.state_age_ns() < 5_000_000_000 + time.monotonic_ns() - now_ns + 1


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({}, "inputs lists none of the model's inputs; write inputs = "),
        ({"inputs": []}, "inputs lists none of the model's inputs"),
        ({"inputs": {}}, "inputs lists none of the model's inputs"),
        ({"input": {"x": [RMS]}}, "input is unknown; write inputs = "),
        ({"inputs": {"x": []}}, r"inputs\.x is not a list of paths; write x = "),
        ({"inputs": {"x": [5]}}, r"inputs\.x is not a list of paths"),
        ({"inputs": {"x": ["motor/rms"]}}, r'inputs\.x: motor/rms begins with "motor"; begin with'),
        ({"inputs": {"x": ["sensor/+/motor/rms"]}}, "may match several values; write a name"),
        ({"inputs": {"x": [RMS] * 1001}}, "inputs has 1001 paths, and the limit is 1000"),
    ],
)
def test_wrong_options_are_explained(options, reason):
    with pytest.raises(ConfigError, match=reason):
        make("a", options)


@pytest.mark.parametrize(
    ("before", "now", "same"),
    [
        ("keras_tensor", "keras_tensor_12", True),
        ("input_1", "input_2", True),
        ("dense_input", "dense_3_input", True),
        ("pressure_1", "pressure_2", False),
        ("keras_tensor", "pressure", False),
    ],
)
def test_input_that_keras_numbers_again_is_the_same(before, now, same):
    """Each training in a program gives inputs without a name another number."""
    fields, world = make("a", {"inputs": {before: [RMS]}}), World(SITE, "a")
    world.apply(measurement("pump", "motor", rms=0.5), time.monotonic_ns())
    fields.note(None, world.snapshot())
    tensors = [TensorInfo((1, 1), "float32", name=now)]
    if same:
        fields.fit(tensors)
        assert fields.inputs() == {now: [0.5]}
        assert arrays_of({before: [0.5]}, tensors)[0].tolist() == [[0.5]]
    else:
        with pytest.raises(InputRefused, match=f"is missing; .* the model takes {now}"):
            fields.fit(tensors)
