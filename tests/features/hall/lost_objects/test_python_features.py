"""Features in Python see a lost robot wherever they see a live one."""

from functools import partial
from unittest.mock import patch

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.core.config.device_config import Config
from flockmq_broker.api.topics import RELEASE_TOPIC
from tests.features.floor_tracker.team import ROBOT, stand

WORLDS = []


class Features:
    """Features that keep each world that they get, and never let the model run."""

    horizon_s = 0.0

    def __init__(self, device, options):
        WORLDS.clear()

    def note(self, observation, world):
        WORLDS.append(world)
        return False

    def inputs(self):
        return {}

    def state_age_ns(self):
        return 0


def neighbours():
    """Return the position and speed of the robots beyond r1, in each of the ways in which features can find them."""
    world = WORLDS[-1]
    floor = world.floor("map")
    ways = (
        world.objects.values(),
        floor.objects.values(),
        floor.nearest(0, 0, 5, "robot"),
        floor.zone("yard").objects if floor.outlines else (),
    )
    return [
        [(round(each.x_m), round(each.vx_mps)) for each in objects if each.x_m > 1]
        for objects in ways
    ]


async def keep_standing(fleet, name, pose, _device):
    while True:
        await stand(fleet, 1, **{name: pose})


@pytest.mark.slow
async def test_lost_robot_stands_without_its_claim_until_it_is_released():
    floor = ROBOT | {"zones": {"yard": [[1, -5], [9, -5], [9, 5], [1, 5]]}}
    model = {"name": "drive", "features": f"{__name__}:Features", "unsigned": True}
    there = {"x_m": 3, "vx_mps": -1, "vy_mps": 0, "claim": "s1"}
    async with LocalFleet() as fleet:
        with patch.object(Config, "model_moves_robot", new=True):
            await fleet.add_device({"device": "r1", "floor": floor, "model": model})
        await fleet.add_device({"device": "r2", "floor": ROBOT})
        for name, pose in ("r1", {"x_m": 0}), ("r2", there):
            fleet.run(name, partial(keep_standing, fleet, name, pose))
        await until(lambda: WORLDS and neighbours() == 4 * [[(3, -1)]], "the live robot")
        assert WORLDS[-1].floor().claims

        await fleet.kill("r2")
        await until(lambda: not WORLDS[-1].floor().claims, "the end of its last pose")
        assert neighbours() == 4 * [[(3, 0)]]
        seen = WORLDS[-1].floor()
        assert seen.poses["r2"] == seen.pose_of("r2") == (3, 0, 0)
        shared = fleet.device("r1").world.snapshot().objects
        assert [each.x_m for each in shared.values() if each.x_m > 1] == []

        await fleet.device("r1").publish(RELEASE_TOPIC, "now")
        await until(lambda: neighbours() == 4 * [[]], "the release")
        assert WORLDS[-1].floor().pose_of("r2") is None
