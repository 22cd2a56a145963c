"""A robot's pose goes ahead of other work if something on its device decides on the floor."""

import pytest

from flockmq import testing
from flockmq_agent.world.floor.ground import EVERYWHERE, Need


@pytest.mark.virtual_time
async def test_own_pose_is_read_once_something_decides_on_the_floor():
    pose = "flock/v1/home/sensor/r1/pose"
    async with testing.LocalFleet() as fleet:
        device = await fleet.add_device({"device": "r1", "floor": {"pose": "pose"}})
        assert not device._parts.reads(pose)
        device._world.floor_state.needs.add(Need("", EVERYWHERE, frozenset()))
        assert device._parts.reads(pose)
