"""Release 0.11.0 keeps a reading that has nothing but NaN, and the present one does not. Neither calls that a fault."""

import asyncio

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet
from sim.lives.view import PREFIX


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.parametrize("origin", ["old", "new"])
def test_both_releases_name_the_failing_sensor_and_no_disagreement(origin):
    releases = {"old": release("0.11.0"), "new": release(PRESENT)}

    async def story(fleet):
        boards = {name: fleet.add(name, code, is_leaf=False) for name, code in releases.items()}
        for board in boards.values():
            await board.start()
        for payload in (b'{"temp": 80}', b'{"temp": NaN}'):
            await asyncio.sleep(5)
            await boards[origin].publish(f"{PREFIX}/sensor/{origin}/motor", payload)
            await boards[origin].publish("local/flockmq/table/motors/pump/put", payload)
        await asyncio.sleep(80)
        assert boards["new"].device.readings[origin, "motor"] == {"temp": 80}
        for board in boards.values():
            problems = board.read(lambda device: device.report()["problems"])
            named = [(note["kind"], note["device"]) for note in problems]
            assert ("measurement", origin) in named
            assert "agreement" not in dict(named)
            assert board.device.records("motors") == {"pump": {"temp": None}}

    run_fleet(story, 1, list(releases.values()), tags="mac")
