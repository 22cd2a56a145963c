"""A device that cannot keep up skips to the newest reports, and does its own work between them."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from flockmq_agent.core.parts import backlog
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.supervisor import PartSupervisor
from tests.agent.world.floor.reports import report, track, world_of

pytestmark = pytest.mark.virtual_time


class SlowReader(Part):
    """Takes some time for each report, and notes their order."""

    def __init__(self, monkeypatch, cost_ns):
        self.world, self.heard = world_of(), []
        self.parts = PartSupervisor(self.world)
        self.parts.add("reader", self)
        clock = SimpleNamespace(monotonic_ns=lambda: cost_ns * len(self.heard))
        monkeypatch.setattr(backlog, "time", clock)

    def listens(self):
        return {"tracks": self.note}

    def note(self, message, _):
        newest = self.world.floor_state.reports[message.origin, "sensor"].report
        self.heard.append((message.origin, newest.tracks[0].position[0]))

    def reads(self, topic):
        return "far" not in topic

    def receive(self, *scans):
        published_ns = time.monotonic_ns() - 2 * backlog.LATE_NS
        for device, at in scans:
            self.parts.deliver(
                [report(device, track("1-a", at, 0), at=at, published_ns=published_ns)]
            )


async def test_overloaded_device_takes_its_own_scan_then_the_newest_near_ones(monkeypatch):
    reader = SlowReader(monkeypatch, backlog.SLICE_NS)
    reader.receive(("a", 1), ("far", 1), ("a", 2), ("a", 4), ("a", 3), ("far", 2), ("reader", 1))
    asyncio.get_running_loop().call_soon(reader.heard.append, "decision")
    await asyncio.sleep(1)

    assert reader.heard == [("a", 1), ("reader", 1), ("a", 4), "decision", ("far", 2)]


async def test_quick_device_skips_nothing_that_the_network_has_delayed(monkeypatch):
    reader = SlowReader(monkeypatch, 1_000)
    reader.receive(*(scans := [("a", 1), ("far", 1), ("a", 2)]))

    assert reader.heard == scans
