"""The lag of the event loop that a device reports with its resources."""

import asyncio

import pytest

from flockmq import Device


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("blocked_ms", "reported_ms"), [(400, 300), (7_200_000, 3_600_000)], ids=["brief", "two hours"]
)
async def test_resources_have_the_greatest_lag_of_their_interval(tmp_path, blocked_ms, reported_ms):
    async with Device({"device": "a", "state": str(tmp_path), "broker": {"port": 0}}) as device:
        await asyncio.sleep(1)
        resources = device.messages("flock/v1/home/resources/a")
        await anext(resources)
        await asyncio.sleep(0.9)
        asyncio.get_running_loop()._virtual.passed_ns += blocked_ms * 1_000_000
        lags_ms = [(await anext(resources)).json()["loop_lag_ms"] for _ in range(2)]
    assert lags_ms == pytest.approx([reported_ms, 0], abs=10)
