"""Each protocol rule holds in its scenario, and the scenario fails with its known bug."""

import pytest

from sim.faults.plants import planted
from sim.scenarios import SCENARIOS
from sim.scene import Scene

SEEDS = range(3)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("name", SCENARIOS)
def test_rule_holds(name, seed):
    scene = Scene(seed)
    SCENARIOS[name].run(scene)
    assert scene.failures == []


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_fails_with_its_bug(name):
    scene = Scene(0)
    with planted(SCENARIOS[name].BUG):
        try:
            SCENARIOS[name].run(scene)
        except RuntimeError as error:  # any other exception would be a mistake in the planted bug
            if "endlessly" not in str(error):
                raise
            scene.failures.append(str(error))
    assert scene.failures
