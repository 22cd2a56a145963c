"""The lag of the event loop that a device reports with its resources."""

import asyncio

import pytest

from flockmq import Device


@pytest.mark.virtual_time
async def test_resources_have_the_greatest_lag_of_their_interval(tmp_path):
    async with Device({"device": "a", "state": str(tmp_path), "broker": {"port": 0}}) as device:
        await asyncio.sleep(1)
        resources = device.messages("flock/v1/home/resources/a")
        await anext(resources)
        await asyncio.sleep(0.9)
        asyncio.get_running_loop()._virtual.passed_ns += 400_000_000  # the loop is blocked
        lags_ms = [(await anext(resources)).json()["loop_lag_ms"] for _ in range(2)]
    assert lags_ms == pytest.approx([300, 0], abs=10)
