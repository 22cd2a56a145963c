"""Which places are near enough for a device to remember who has walked out of a view there."""

import math

import pytest

from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE


@pytest.mark.parametrize(("range_m", "near_m"), [(4, 12), (math.inf, 12), (20, 22)])
def test_near_is_two_metres_beyond_the_range_of_an_input_and_at_least_twelve(range_m, near_m):
    world = World(SITE, "robot")
    world.floor_state.set_own_pose(OwnPose("hall", 0, (5, 7, 0)))
    world.floor_state.needs.add(Need("", Sector(range_m, 90), frozenset()))
    assert world.floor_state.is_near("hall", (5, 7 - near_m + 0.1))
    assert not world.floor_state.is_near("hall", (5, 7 - near_m - 0.1))
