"""Whole devices go on from the state that release 0.11.0 had on its disk while it ran, as after `kill -9`.

That was a few minutes before virtual time begins.

- `r1` had reported a hole for an hour, and then moved a cart until the hole's event had left its stored log. It had set
  the counter `stock` to -3, retained `local/mode`, and put 200 records at QoS 0, which its journal compresses.
- `moved` had counted 7 loads at the site `north`, and then 2 at `south`.
- `waiting` had the job `old`, 5 loads, and the tasks `dig` and `survey`. While it was catching up, it acknowledged four
  operations: clear the jobs, put the job `new`, set the loads to 0, and remove `dig`.
- `my-swarm` is a copy of the release's `deploy/swarm`, which `board.toml` names.
"""

import asyncio

import pytest
from msgspec.structs import replace

import flockmq
from bench.common.archives import unpack
from tests.support.paths import DATA


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.11.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


async def merged(device, name):
    """Return a merged value as a new subscriber gets it, once the device has stopped waiting for neighbours."""
    await asyncio.sleep(10)
    return (await anext(device.messages(f"local/flockmq/{name}"))).json()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_resting_obstacle_negative_counter_local_value_and_records_are_restored(folders):
    async with flockmq.Device(folders / "r1.toml") as rover:
        assert [obstacle["id"] for obstacle in await merged(rover, "obstacles")] == ["hole"]
        assert await merged(rover, "count/stock") == -3
        assert (await anext(rover.messages("local/mode"))).payload == b"manual"
        assert rover.records("cells") == {str(cell): {"depth_m": cell} for cell in range(200)}


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(("site", "loads"), [("north", 7), ("south", 2)])
async def test_each_site_keeps_its_values(folders, site, loads):
    config = replace(flockmq.load_config(folders / "moved.toml"), site=site)
    async with flockmq.Device(config) as rover:
        assert await merged(rover, "count/loads") == loads


@pytest.mark.virtual_time
async def test_waiting_operations_are_applied_in_their_order(folders):
    async with flockmq.Device(folders / "waiting.toml") as rover:
        assert await merged(rover, "set/tasks") == ["survey"]
        assert await merged(rover, "count/loads") == 0
        assert rover.records("jobs") == {"new": {"state": "open"}}


def test_board_takes_its_settings_from_a_copied_swarm_folder(folders):
    config = flockmq.load_config(folders / "board.toml")
    assert (config.site, config.model.name, config.floor.pose_reading) == ("swarm", "drive", "pose")
