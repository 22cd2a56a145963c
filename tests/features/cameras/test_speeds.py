"""Speeds on the approaches of a road junction, and forecasts from them."""

import numpy as np
import pytest

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.junction_reading import FREE_MPS
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.features.junctions.features import INPUT_SHAPE
from flockmq.features.junctions.forecast import make
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.world.reducer import World

FRAME_NS = 200_000_000
FOUR = ("north", "east", "south", "west")
ASPECT = 16 / 9


def readings(places, approaches=FOUR):
    """Return what a camera publishes as a car is at these places: (x of its middle, its height)."""
    options = Options(source=0, model="m", approaches=approaches)
    scene, lens, found = Scene(options), Lens(40.0, {"car": 1.5}, approaches), []
    for number, (x, height) in enumerate(places, 1):
        car = Detection("car", 0.9, (0.5, x - height / 2, 0.5 + height, x + height / 2))
        (observation,) = scene.see([car], lens, number * FRAME_NS, ASPECT)
        found.append(observation.reading)
    return found


def test_car_that_drives_past_has_its_speed():
    # 1.5 m are a fifth of the picture's height, so its width is 13.3 m.
    seen = readings([(0.03 * step + 0.05, 0.2) for step in range(28)])
    assert seen[6].speed_mps == pytest.approx((2.0, FREE_MPS, FREE_MPS, FREE_MPS), abs=0.1)
    assert seen[-1].speed_mps == pytest.approx((FREE_MPS, FREE_MPS, FREE_MPS, 2.0), abs=0.1)
    assert seen[-1].vehicles == (0, 0, 0, 1)
    assert seen[-1].standing == (0, 0, 0, 0)


def test_car_that_comes_nearer_has_its_speed():
    distances = np.linspace(30, 15, 16)  # 1 m in 0.2 s
    seen = readings([(0.6, 1.5 / (2 * np.tan(np.radians(20)) * away)) for away in distances])
    assert seen[-1].speed_mps[2] == pytest.approx(5, rel=0.1)


def test_trembling_car_stands():
    random = np.random.default_rng(1)
    seen = readings([(0.1 + random.normal(0, 0.002), 0.2) for _ in range(50)])[10:]
    assert max(each.speed_mps[0] for each in seen) < 1
    assert {each.standing for each in seen} == {(1, 0, 0, 0)}


def test_height_that_jitters_is_not_taken_for_speed():
    """The car is 20 m away, so a twentieth of its height is a metre."""
    random = np.random.default_rng(1)
    seen = readings([(0.4, random.normal(0.1, 0.005)) for _ in range(100)])[10:]
    assert np.mean([each.speed_mps[1] for each in seen]) < 0.6


def test_camera_with_four_approaches_feeds_the_forecaster():
    features = make("crossing", {"junction": "j-1-1"})
    world = World("town", "crossing").snapshot()
    for reading in readings([(0.1, 0.2)] * 10):
        assert features.note(Observation(1, reading), world)
    features.fill(np.empty(INPUT_SHAPE, np.float32))
    with pytest.raises(ValueError, match="list four in approaches of the camera"):
        features.note(Observation(1, readings([(0.1, 0.2)], ("left", "right"))[0]), world)


def test_other_cameras_have_no_speeds():
    assert readings([(0.1, 0.2)] * 10, ("left", "ahead", "right"))[-1].speed_mps == ()
