"""Whole devices go on from the files and folders that release 0.8.0 left.

`desk` had retained a job and counted 5 entries, both of which `spare` got before it stopped. Then `desk` deleted the
job. It ran again 19 days later, which compacted that tombstone, and counted 7 more entries. `sum-1` is the package of a
streaming model.
"""

import asyncio

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.testing import until
from flockmq_agent.models.packages.package import read_package
from flockmq_broker.base.runtime import wall_clock
from tests.support.paths import DATA


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.8.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


@pytest.mark.virtual_time
async def test_device_has_its_reading_and_the_count_of_both_starts(folders, monkeypatch):
    # Stored readings wait for the right time, which the machine of the test need not have.
    monkeypatch.setattr(wall_clock, "is_synchronised", lambda: True)
    async with flockmq.Device(folders / "desk.toml") as desk:
        await until(lambda: desk.world.snapshot().counts == {"entry": 12}, "the count")
        await until(lambda: desk.readings.get(("desk", "tank")) == {"level": 7}, "the reading")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_spare_learns_of_the_deletion_from_a_compacted_tombstone(folders):
    async with flockmq.Device(folders / "spare.toml") as spare:
        assert spare.node.retained_value("job") == b"open"
        async with flockmq.Device(folders / "desk.toml") as desk:
            desk.node.dial(flockmq.Neighbour("spare", "127.0.0.1", spare.port))
            await until(lambda: spare.node.retained_value("shift") == b"late", "the newer value")
            await asyncio.sleep(60)
            for device in (spare, desk):
                assert not device.node.retained_value("job")
                assert device.world.snapshot().counts == {"entry": 12}


def test_streaming_package_still_feeds_its_state_back(folders):
    assert read_package(folders / "sum-1").draft.options.feedback == {"sum": "next"}
