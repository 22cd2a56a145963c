"""Every feature's part reaches its place in a device, and the device itself works without them."""

import subprocess
import sys

import pytest

from flockmq.device import PARTS
from flockmq.features.part_table import FEATURE_PARTS

WITHOUT_FEATURES = """
import asyncio, sys

sys.modules["flockmq.features"] = sys.modules["flockmq.cli"] = None
from flockmq_agent.device import BaseDevice

async def main():
    config = {"device": "a", "site": "s", "state": sys.argv[1], "broker": {"port": 0}}
    async with BaseDevice(config) as device:
        await device.report_obstacle("rock-1", "rock", 3, 1)
        print(len(device.world.snapshot().obstacles), device.report()["device"])

asyncio.run(main())
"""


def test_each_part_of_a_feature_follows_one_that_exists():
    assert {part for parts in FEATURE_PARTS.values() for part in parts} <= set(PARTS)


def test_no_two_parts_have_the_same_name():
    assert len({part.name for part in PARTS}) == len(PARTS)


@pytest.mark.long
def test_device_runs_without_the_features_and_the_command_line(tmp_path):
    command = [sys.executable, "-c", WITHOUT_FEATURES, tmp_path]
    assert subprocess.check_output(command, text=True) == "1 a\n"
