"""The permit and the stop in a fleet that is upgraded device by device, and goes back."""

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


def with_fleet(story, upgraded=()):
    async def run(site):
        for name in NAMES:
            await site.switch_on(name)
        await expect(site, set())
        await site.order("r1", GO)
        await expect(site, ROBOTS)
        await story(site)

    try:
        release(LAST)
    except ValueError:
        pytest.skip("needs the history of the repository")
    simulate(run, 1, [*pairwise(NAMES)], {name: LAST for name in NAMES if name not in upgraded})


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

    with_fleet(story)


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

    with_fleet(story)


def test_old_camera_releases_a_sole_robot_after_its_upgrade():
    async def story(site):
        site.switch_off("r2")
        await install(site, "r1", PRESENT)
        await expect(site, {"r1"})

    with_fleet(story)


def test_old_robot_renews_the_permit_of_an_upgraded_camera_for_a_minute():
    async def story(site):
        site.switch_off("r2")
        await asyncio.sleep(45)
        for off_s, movers in (45, {"r1"}), (62, set()):
            site.switch_off("r1")
            await asyncio.sleep(off_s)
            await site.switch_on("r1")
            await expect(site, movers)

    with_fleet(story, upgraded={CAMERA})


def test_old_robots_confirmation_counts_only_for_the_stop_before_it():
    async def story(site):
        unconfirmed = "r2: the stop is not confirmed"
        await site.order("r1", STOP)
        await asyncio.sleep(1)
        await site.confirm_stop("r2")
        await asyncio.sleep(1)
        site.split({"r2"})
        await asyncio.sleep(QUIET_S)
        assert unconfirmed not in await site.problems("r1")
        await site.order("r1", STOP)
        await asyncio.sleep(QUIET_S)
        assert unconfirmed in await site.problems("r1")

    with_fleet(story, upgraded={"r1"})
