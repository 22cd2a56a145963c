"""A stored reading keeps its true age when the clock is set."""

import asyncio
import json
import time
from pathlib import Path

import msgspec
import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import STATUS_TOPIC
from flockmq_broker.base.runtime import wall_clock
from tests.broker.node.machine_clocks import MachineClocks

pytestmark = pytest.mark.virtual_time

NINE_YEARS_S = 9 * 365 * 86_400
OFF_S = 100


class Cellar:
    """One device whose machine can be restarted, and whose clock can be set."""

    def __init__(self, fleet, clocks):
        self._fleet, self._clocks, self._made_s = fleet, clocks, 0.0

    async def sense(self):
        self._made_s = asyncio.get_running_loop().time()
        await self._fleet.device("cellar").publish("flock/v1/home/sensor/cellar/door", {"open": 1})
        await asyncio.sleep(2)

    async def set_clock(self, skew_s):
        self._clocks.skew_s = skew_s
        await asyncio.sleep(3)

    async def restart(self, skew_s, *, reboots):
        await self._fleet.kill("cellar")
        await asyncio.sleep(OFF_S)
        self._clocks.skew_s = skew_s
        if reboots:
            self._clocks.reboot()
        await self._fleet.restart("cellar")
        await asyncio.sleep(2)

    def problems(self):
        ((_, report, _),) = self._fleet.device("cellar").node.ingress.retained_matching(
            STATUS_TOPIC
        )
        return [each["what"] for each in json.loads(report)["problems"]]

    def stored_file(self):
        state = Path(self._fleet.device("cellar")._config.state)
        return msgspec.msgpack.decode((state / "readings.bin").read_bytes())

    def error_s(self):
        """Return by how much the reading's age is too high."""
        published_ns = self._fleet.device("cellar").world.reading("cellar", "door").published_ns
        true_s = asyncio.get_running_loop().time() - self._made_s
        return round((time.monotonic_ns() - published_ns) / 1e9 - true_s)


@pytest.fixture
def cellar_with():
    """Return a function that runs a story. The clocks' patches must end before virtual time does."""

    async def tell(story):
        with pytest.MonkeyPatch.context() as patch:
            clocks = MachineClocks(patch)
            patch.setattr("flockmq_agent.core.downtime.machine_boot", wall_clock.machine_boot)
            async with LocalFleet() as fleet:
                await fleet.add_device({"device": "cellar"})
                cellar = Cellar(fleet, clocks)
                await cellar.sense()
                await story(cellar)
                return cellar.error_s()

    return tell


@pytest.mark.slow
@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("step_s", [38, -3_600])
async def test_step_before_a_restart(cellar_with, step_s, reboots):
    async def story(cellar):
        await cellar.set_clock(step_s)
        await cellar.restart(step_s, reboots=reboots)

    assert await cellar_with(story) == 0


@pytest.mark.slow_cases
@pytest.mark.parametrize("step_s", [38, NINE_YEARS_S, -3_600])
async def test_step_while_only_the_process_is_down(cellar_with, step_s):
    assert await cellar_with(lambda cellar: cellar.restart(step_s, reboots=False)) == 0


@pytest.mark.slow
async def test_step_forward_after_a_reboot(cellar_with):
    async def story(cellar):
        await cellar.restart(0, reboots=True)
        await cellar.set_clock(NINE_YEARS_S)
        assert cellar.error_s() == 0
        await cellar.restart(0, reboots=True)

    assert await cellar_with(story) == 0


@pytest.mark.slow
async def test_step_back_by_mistake_is_undone_when_the_clock_is_set_right(cellar_with):
    async def story(cellar):
        await cellar.restart(0, reboots=True)
        await cellar.set_clock(-OFF_S // 2)
        await cellar.set_clock(0)

    assert await cellar_with(story) == 0


@pytest.mark.slow
@pytest.mark.parametrize("then", ["step", "restart", "reboot"])
async def test_boot_with_a_clock_that_is_years_ahead(cellar_with, then):
    async def story(cellar):
        await cellar.restart(NINE_YEARS_S, reboots=True)
        await cellar._fleet.device("cellar").publish("flock/v1/home/sensor/cellar/air", {"ppm": 1})
        await asyncio.sleep(2)  # the file is written again
        if then == "step":
            await cellar.set_clock(0)
        else:
            await cellar.restart(0, reboots=then == "reboot")

    assert await cellar_with(story) == 0


@pytest.mark.slow
async def test_reading_from_a_boot_years_ahead_is_too_old_by_at_most_the_power_cut(cellar_with):
    async def story(cellar):
        await cellar.restart(NINE_YEARS_S, reboots=True)
        await cellar.sense()
        await cellar.restart(0, reboots=True)

    assert 0 <= await cellar_with(story) <= OFF_S + 2


@pytest.mark.slow
@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("lag_s", [OFF_S, 3 * 86_400])
async def test_restart_while_a_stored_reading_waits_for_the_time(cellar_with, lag_s, reboots):
    async def story(cellar):
        cellar._clocks.is_synchronised = False
        await cellar.restart(-lag_s, reboots=True)
        await cellar._fleet.device("cellar").publish("flock/v1/home/sensor/cellar/air", {"ppm": 1})
        await asyncio.sleep(2)  # the file is written again
        await cellar.restart(-lag_s - OFF_S * reboots, reboots=reboots)
        cellar._clocks.is_synchronised = True
        await cellar.set_clock(0)

    assert await cellar_with(story) == 0


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["time server", "new reading"])
async def test_status_names_the_stored_readings_that_wait_for_the_time(cellar_with, remedy):
    async def story(cellar):
        cellar._clocks.is_synchronised = cellar._clocks.has_battery = False
        await cellar.restart(0, reboots=True)
        assert not cellar.problems()
        await asyncio.sleep(60)
        assert cellar.problems() == ["stored readings are held back: door"]
        if remedy == "time server":
            cellar._clocks.is_synchronised = True
        else:
            await cellar.sense()
        await asyncio.sleep(30)
        assert not cellar.problems()

    assert await cellar_with(story) == 0


@pytest.mark.slow
async def test_step_that_is_undone_during_a_power_cut_does_not_add_the_cut_before(cellar_with):
    async def story(cellar):
        weeks_s = 12 * 86_400
        await cellar.restart(weeks_s, reboots=True)  # as after a long power cut
        await cellar.sense()
        await cellar.set_clock(weeks_s + 600)
        await cellar.restart(weeks_s, reboots=True)

    assert await cellar_with(story) == 0


@pytest.mark.slow
async def test_old_time_is_noticed_after_two_reboots_in_quick_succession(cellar_with):
    async def story(cellar):
        await cellar._fleet.kill("cellar")
        cellar._clocks.reboot()
        await cellar._fleet.restart("cellar")
        await cellar._fleet.kill("cellar")
        cellar._clocks.reboot(uptime_s=25)
        cellar._clocks.skew_s, cellar._clocks.is_synchronised = -3 * 86_400, False
        await cellar._fleet.restart("cellar")
        await asyncio.sleep(2)
        assert cellar._fleet.device("cellar").world.reading("cellar", "door") is None
        cellar._clocks.is_synchronised = True
        await cellar.set_clock(0)

    assert await cellar_with(story) == 0


@pytest.mark.long
async def test_running_time_without_a_reading_counts_as_no_power_cut(cellar_with):
    ahead_s = 3 * OFF_S

    async def story(cellar):
        await asyncio.sleep(1_000)
        await cellar.restart(ahead_s, reboots=True)
        await cellar.sense()
        await cellar.restart(0, reboots=True)

    assert 0 <= await cellar_with(story) <= ahead_s
