"""A device stores the obstacle events of its lost disk again, once a neighbour has returned them."""

import pytest

from flockmq_broker.mesh.tables import log
from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet

pytestmark = pytest.mark.slow


def report(name, ttl_s):
    return f"obstacle/{name}/report", b'{"kind": "rock", "x": 1, "y": 1, "ttl_s": %d}' % ttl_s


def shown(board):
    return [name for _, name in board.read(lambda device: device.world.snapshot().obstacles)]


@pytest.mark.long_cases
@pytest.mark.parametrize(("tags", "has_skips"), [("", False), ("", True), ("signed", False)])
@pytest.mark.parametrize("has_backup", [False, True], ids=["empty disk", "backup"])
def test_reports_and_removals_outlast_a_lost_disk_and_then_a_blackout(
    monkeypatch, has_backup, tags, has_skips
):
    async def story(fleet):
        boards = origin, _ = [fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab"]
        for each in boards:
            await each.start()
        await fleet.wait(3)
        await origin.connect_agent(report("removed", 600))
        await fleet.wait(1)
        await origin.end("stop")
        origin.back_up()
        await origin.start()
        await origin.connect_agent(report("lasting", 60), ("obstacle/removed/remove", b""))
        await fleet.wait(3)
        await origin.connect_agent(report("brief", 1))
        with monkeypatch.context() as patches:
            if has_skips:  # as in a busy fleet, a skip replaces the expired event
                patches.setattr(log, "OBSOLETE_BUNDLES_MAX", 0)
            await fleet.wait(4)
        await origin.end("kill")
        origin.lose_state(origin.backup if has_backup else None)
        await origin.start()
        await fleet.wait(15)
        for each in boards:
            await each.end("power")
        for each in boards:
            await each.start()
        for wait_s, names in (10, ["lasting"]), (32, []):
            await fleet.wait(wait_s)
            assert [shown(each) for each in boards] == [names, names]

    run_fleet(story, 1, [release(PRESENT)], tags=tags)
