"""Several spellings of a scan's topic name one observer."""

import pytest

from flockmq.testing import LocalFleet, until
from tests.features.floor_tracker.devices import places, problems, send, thing


@pytest.mark.virtual_time
async def test_one_spelling_works_and_a_second_is_named():
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        for _ in range(10):
            await send(device, [thing("person", 1, 2)], "Lidar")
        assert places(device) == [("person", 1, 2)]
        assert "two topics" not in problems(device)
        await send(device, [], "lidar")
        named = "scan/Lidar and local/flockmq/scan/lidar both mean lidar"
        await until(lambda: named in problems(device), "the problem")
