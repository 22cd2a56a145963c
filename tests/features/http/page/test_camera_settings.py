"""The lines for device.toml that the page gives for a drawing."""

import tomllib

import msgspec
import numpy as np
import pytest

from flockmq.features.http.page.cameras.camera_settings import _settings
from flockmq_agent.core.interfaces.images import Geometry

SQUARE = [[0.1, 0.1], [0.9, 0.1], [0.9, 0.9], [0.1, 0.9]]
FLOOR = [[0.1, 0.9, 0, 0], [0.9, 0.9, 4, 0], [0.7, 0.4, 4, 6], [0.3, 0.4, 0, 6]]


def settings(**drawn):
    return _settings(msgspec.convert(drawn, Geometry))


def test_lines_say_what_was_drawn():
    drawn = {"zones": {"1": SQUARE, "a-b": SQUARE}, "lines": {"in": [[0, 1e-7], [1, 1]]}}
    drawn |= {"masks": [SQUARE, SQUARE], "floor": FLOOR}
    assert tomllib.loads(settings(**drawn)["toml"]) == drawn
    assert settings() == {"toml": "", "grid": []}


@pytest.mark.parametrize(
    ("drawn", "problem"),
    [
        ({"zones": {"till": [SQUARE[at] for at in (0, 2, 1, 3)]}}, "zones.till crosses itself"),
        ({"zones": {'x = 1\n"': SQUARE}}, "rename it"),
        ({"lines": {"obstacles": SQUARE}}, "built-in counter"),
        ({"masks": [SQUARE] * 33}, "at most 32"),
        ({"floor": FLOOR[:3]}, "floor has 3 point pairs"),
    ],
)
def test_drawing_that_a_camera_would_refuse_gives_no_lines(drawn, problem):
    answer = settings(**drawn)
    assert list(answer) == ["problem"]
    assert problem in answer["problem"]


@pytest.mark.parametrize("scale", [1, 1_000])
def test_grid_of_the_floor_passes_through_its_points(scale):
    answer = settings(floor=[[u, v, x * scale, y * scale] for u, v, x, y in FLOOR])
    assert len(answer["grid"]) < 70
    assert "off by " in answer["fit"]
    for point in np.array(FLOOR)[:, :2]:
        assert sum(abs(line - point).sum(axis=1).min() < 5e-3 for line in answer["grid"]) == 2
