"""A failure never makes a robot faster than it was, whatever its file leaves out."""

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.features.hall.commands.robots import curve_settings, settings


@pytest.mark.parametrize(
    ("results", "safe"),
    [((0, 1.5), "low"), ((0, -1.5), "zero"), ((1, 0), "high"), ((1, 0, 2), None)],
)
def test_curve_over_a_distance_implies_its_safe_direction(results, safe):
    curve = [[1 + at, result] for at, result in enumerate(results)]
    (command,) = load(curve_settings(curve=curve, safe=None, fallback=0)).command
    assert command.safe == safe


async def test_device_does_not_start_with_a_fallback_that_could_start_its_robot(tmp_path):
    async with LocalFleet() as fleet:
        with pytest.raises(ConfigError, match='add safe = "zero"'):
            await fleet.add_device(settings(tmp_path, safe=None))
