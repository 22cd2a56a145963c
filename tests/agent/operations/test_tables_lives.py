"""Faults of tables that need the machines of simulated lives."""

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("cleared_at", [0, 1], ids=["at the writer", "elsewhere"])
def test_record_is_cleared_after_its_device_has_corrected_its_stamp(cleared_at):
    async def story(fleet):
        boards = writer, _ = [fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab"]
        await writer.start()
        await fleet.wait(3)
        await writer.end("power")
        await fleet.set_clock(writer, -600)
        await writer.start()
        await writer.connect_agent(("table/cells/a/put", b'{"number": 1}'))
        await fleet.set_clock(boards[1], -600)
        await boards[1].start()
        await fleet.wait(3)
        await fleet.set_clocks_right()
        await fleet.wait(3)
        await boards[cleared_at].connect_agent(("table/cells/clear", b""))
        await fleet.wait(3)
        assert [each.read(lambda device: device.records("cells")) for each in boards] == [{}, {}]

    run_fleet(story, 1, [release(PRESENT)], tags="")
