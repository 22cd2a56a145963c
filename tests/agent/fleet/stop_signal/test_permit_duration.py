"""How long a permit lasts without robots, and across a freeze."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from tests.agent.fleet.stop_signal.robots import GO, STOP, causes, order
from tests.agent.fleet.stop_signal.simulated_site import simulate
from tests.features.hall.commands.robots import curve_settings

ROBOT = curve_settings() | {"device": "r1"}
PAIR = [("r1", "r2")]


async def resumes_after(fleet, off_s):
    await fleet.kill("r1")
    await asyncio.sleep(off_s)
    await fleet.restart("r1")
    await asyncio.sleep(3)
    return not causes(fleet.device("r1"))


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("gateways", ["a", "ab"])
async def test_gateways_release_a_sole_robot_only_within_a_minute(gateways):
    async with LocalFleet(sends_go=False) as fleet:
        for name in gateways:
            await fleet.add_device({"device": name})
        await order(await fleet.add_device(ROBOT), GO)
        await asyncio.sleep(70)
        assert await resumes_after(fleet, 50)
        assert not await resumes_after(fleet, 62)
        await order(fleet.device("a"), GO)
        assert await resumes_after(fleet, 50)


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("event", ["restart", "go"])
async def test_gateways_minute_is_renewed_by_a_go_but_not_by_another_gateway(event):
    async with LocalFleet(sends_go=False) as fleet:
        a, _ = [await fleet.add_device({"device": name}) for name in "ab"]
        await order(await fleet.add_device(ROBOT), GO)
        await asyncio.sleep(10)
        await fleet.kill("r1")
        await asyncio.sleep(40)
        await (order(a, GO) if event == "go" else fleet.restart("b"))
        await asyncio.sleep(5)
        await fleet.kill("a")
        await asyncio.sleep(25)
        await fleet.restart("r1")
        await asyncio.sleep(3)
        assert causes(fleet.device("r1")) == (set() if event == "go" else {"start"})


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_restarted_gateway_has_its_permit_at_once_beside_a_robot():
    async with LocalFleet(sends_go=False) as fleet:
        await fleet.add_device({"device": "a"})
        await order(await fleet.add_device(ROBOT), GO)
        await fleet.restart("a")
        await asyncio.sleep(1)
        assert await resumes_after(fleet, 50)


async def begin(site):
    for name in site.names:
        await site.switch_on(name)
    await asyncio.sleep(8)
    await site.order("r1", GO)
    await asyncio.sleep(3)
    assert site.moving == {*site.names}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("freezes_s", "resumes"), [([2.5], True), ([55], True), ([61], False), ([40, 40], False)]
)
def test_lone_robot_keeps_its_permit_across_a_freeze_of_under_a_minute(freezes_s, resumes):
    async def story(site):
        await begin(site)
        site.split({"r1"})
        for freeze_s in freezes_s:
            site.freeze("r1")
            await asyncio.sleep(freeze_s)
            site.thaw("r1")
            await asyncio.sleep(5.5)
            assert "r1" not in site.moving
        await asyncio.sleep(2)
        assert ("r1" in site.moving) == resumes

    simulate(story, 1, PAIR)


@pytest.mark.slow
@pytest.mark.parametrize("freeze_s", [2.1, 4, 30])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_frozen_robot_neither_moves_nor_grants_until_it_has_caught_up(freeze_s, is_stopped):
    """`r2` reaches only `r1`, and has lost its permit. So has `r3`, unless it has the stop."""

    async def story(site):
        await begin(site)
        site.freeze("r1")
        for name in "r2", "r3":
            site.switch_off(name)
            await site.switch_on(name)
        await asyncio.sleep(freeze_s)
        moved = set()
        site.on_move = moved.add
        if is_stopped:
            await site.order("r3", STOP)
        site.thaw("r1")
        await asyncio.sleep(9)
        assert moved == site.moving == (set() if is_stopped else {*site.names})

    simulate(story, 1, [*PAIR, ("r1", "r3")])


@pytest.mark.slow
def test_frozen_robot_waits_for_a_neighbour_that_returns_later_than_another():
    async def story(site):
        await begin(site)
        site.freeze("r1")
        site.switch_off("r2")
        await site.switch_on("r2")
        await asyncio.sleep(10)
        await site.order("r3", STOP)
        site.split({"r3"})
        moved = set()
        site.on_move = moved.add
        site.thaw("r1")
        await asyncio.sleep(2)
        site.split(set())
        await asyncio.sleep(10)
        assert not moved

    simulate(story, 1, [*PAIR, ("r1", "r3")])
