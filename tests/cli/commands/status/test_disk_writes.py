"""The status shows how much the store writes."""

import asyncio

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.testing import LocalFleet
from flockmq_agent.core.reports.fields import DeviceReport


def disk_lines(report, **changes):
    console = Console(width=200, record=True)
    render(msgspec.convert(report | changes, DeviceReport), console)
    return [each for each in console.export_text().splitlines() if "written" in each]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_status_shows_the_writes_and_later_their_daily_rate():
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        await device.publish("large", bytes(100_000), retain=True)
        await asyncio.sleep(6)
        report = device.report()
    assert 100_000 < report["counters"]["store_written_bytes"] < 300_000
    counters = {"store_written_bytes": 10**8}
    total = "disk: the store has written 100.0 MB since the start"
    assert disk_lines(report, counters=counters) == [total]
    assert disk_lines(report, counters=counters, uptime_s=3600) == [
        f"{total}, which is 2.40 GB a day without the file system's overhead"
    ]
    assert disk_lines(report, counters={}) == []
