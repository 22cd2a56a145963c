"""Only for 0.16.0: the permit in a fleet that is upgraded device by device, and goes back."""

import asyncio
from itertools import pairwise

import pytest

from sim.devices.releases import PRESENT, release
from tests.agent.fleet.stop_signal.robots import GO, STOP
from tests.agent.fleet.stop_signal.simulated_site import CAMERA, simulate
from tests.support.releases import LAST

pytestmark = pytest.mark.slow

NAMES = "r1", CAMERA, "r2"
ROBOTS = {"r1", "r2"}
QUIET_S = 12


def with_old_fleet(story):
    async def run(site):
        for name in NAMES:
            await site.switch_on(name)
        await expect(site, ROBOTS)
        await story(site)

    try:
        release(LAST)
    except ValueError:
        pytest.skip("needs the history of the repository")
    simulate(run, 1, [*pairwise(NAMES)], dict.fromkeys(NAMES, LAST))


async def expect(site, movers):
    await asyncio.sleep(QUIET_S)
    assert site.moving == movers


async def install(site, name, version):
    site.switch_off(name)
    site.releases[name] = version
    await site.switch_on(name)


@pytest.mark.long_cases
@pytest.mark.parametrize("order", [NAMES, (CAMERA, "r2", "r1")], ids=" ".join)
def test_driving_fleet_is_upgraded_and_goes_back_without_a_go(order):
    async def story(site):
        for version in PRESENT, LAST:
            for name in order:
                await install(site, name, version)
                await expect(site, ROBOTS)

    with_old_fleet(story)


def test_stopped_fleet_stays_stopped_during_its_upgrade_until_a_go_at_an_old_camera():
    async def story(site):
        await site.order("r1", STOP)
        await expect(site, set())
        moved = []
        site.on_move = moved.append
        for name in sorted(ROBOTS):
            await install(site, name, PRESENT)
            await expect(site, set())
        assert not moved
        await site.order(CAMERA, GO, by=PRESENT)
        await expect(site, ROBOTS)

    with_old_fleet(story)


def test_old_camera_releases_no_upgraded_robot():
    async def story(site):
        site.switch_off("r2")
        await install(site, "r1", PRESENT)
        await expect(site, set())

    with_old_fleet(story)
