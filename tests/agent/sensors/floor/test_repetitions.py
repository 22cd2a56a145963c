"""A program that goes on publishing after its sensor has frozen."""

import time

import pytest

from flockmq.testing import LocalFleet
from tests.features.floor_tracker.devices import problems, send


@pytest.mark.virtual_time
async def test_scan_with_a_frozen_stamp_renews_nothing_and_is_named():
    async def age_s_after(stamp):
        await send(device, {"objects": [], "timestamp": stamp})
        (observer,) = device.world.floor("map").observers
        return (time.monotonic_ns() - observer.scanned_ns) / 1e9

    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        assert max([await age_s_after(1 + step // 5) for step in range(10)]) < 0.3
        assert max([await age_s_after(3.5) for _ in range(4)]) > 0.7
        assert "timestamp" not in problems(device)
        for _ in range(25):
            await send(device, {"objects": [], "timestamp": 3.5})
        assert "repeated with the same timestamp" in problems(device)
        assert await age_s_after(9.5) < 0.3
