"""Whole devices go on from the files and folders that release 0.7.0 left.

`desk` had set a hall, counted 500 entries and retained a job, all of which the wireless `r1` got before it stopped.
Then `desk` deleted the job, and published four orders between so many levels that its log holds skips. It ended by
`kill -9`. Virtual time begins 17 days later.
"""

import asyncio

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.testing import until
from tests.support.paths import DATA

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.7.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


@pytest.mark.parametrize("name", ["desk", "r1"])
async def test_device_has_its_hall_and_count_without_a_link(folders, name):
    async with flockmq.Device(folders / f"{name}.toml") as device:
        await until(lambda: device.world.floor("map").hall.shelves, "the hall")
        assert list(device.world.floor("map").zones) == ["packing"]
        await until(lambda: device.world.snapshot().counts == {"entry": 500}, "the count")


@pytest.mark.slow
async def test_robot_gets_the_orders_and_the_deletion_that_it_missed(folders):
    async with flockmq.Device(folders / "r1.toml") as robot:
        assert robot.node.retained_value("job") == b"open"
        orders, file = robot.messages("orders"), folders / "desk.toml"
        link = f'[[neighbour]]\nname = "r1"\nhost = "127.0.0.1"\nport = {robot.port}\n'
        file.write_text(file.read_text() + link)
        async with flockmq.Device(file) as desk, asyncio.timeout(120):
            assert [(await anext(orders)).json() for _ in range(4)] == [0, 1, 2, 3]
            await asyncio.sleep(30)
            for device in (robot, desk):
                assert device.node.retained_value("level") == b"119"
                assert not device.node.retained_value("job")
                assert device.world.snapshot().counts == {"entry": 500}
