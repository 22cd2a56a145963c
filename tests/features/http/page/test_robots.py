"""The dashboard says why a robot does not drive, and what it has claimed."""

import asyncio

import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON, STOP_UNHEARD
from flockmq_agent.fleet.stop_signal.motors import BY_JOYSTICK
from flockmq_agent.fleet.stop_signal.permit import STARTED, STOPPED
from flockmq_broker.base.runtime.wall_clock import wall_ms
from tests.features.http.page.pages import heartbeat, layout, resources, status

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_each_robot_shows_its_reasons_and_is_stopped_only_once_its_motors_are(run, tmp_path):
    async def story(here, page):
        def tell(rover, stop, **reasons):
            used = resources(rover, wall_ms(), stop=stop, stop_reasons=reasons)
            for message in status(rover), heartbeat(rover), layout(rover, (0, 0, 0)), used:
                here.node.publish_nowait(*message)

        async def shows(rover, text, why):
            await page.locator("#devices tr", has_text=f"{rover}{text}: {why}").wait_for()
            await page.locator("#map .placed li", has_text=f"{rover}{text}{why}").wait_for()

        await page.goto("/")
        tell("r2", STOP_OFF, start=STARTED)
        await shows("r2", "may not move", STARTED.replace("`", ""))

        tell("r2", STOP_OFF, motors=BY_JOYSTICK)
        await shows("r2", "does not follow its model", BY_JOYSTICK)
        # The robot lists this as a problem itself, once it has lasted for longer than a gripper takes.
        assert not await page.get_by_role("heading", name="does not follow").count()

        tell("r2", STOP_UNHEARD, operator=STOPPED)
        await shows("r2", "stop not confirmed", STOPPED)
        tell("r2", STOP_ON, operator=STOPPED)
        await shows("r2", "motors stopped", STOPPED)

        tell("r2", STOP_OFF)
        await page.locator("#devices tr", has_text="r2relays").wait_for()

    run(story, tmp_path)


def test_map_shows_who_has_claimed_what(in_browser, tmp_path):
    config = {
        "device": "r1", "state": str(tmp_path / "state"), "broker": {"port": 0}, "http": {"port": 0},
        "floor": {"pose": "pose"},
    }  # fmt: skip
    pose = {"x_m": 0, "y_m": 0, "heading_rad": 0, "claim": "s1"}

    async def drive(device):
        while True:
            for name, y_m in ("s1", 2), ("s2", -2):
                await device.report_obstacle(name, "sample", 4, y_m, shared=True)
            await device.publish("flock/v1/site/sensor/r1/pose", pose)
            await asyncio.sleep(0.2)

    async def story(page):
        async with Device(config | {"site": "site"}) as device, asyncio.TaskGroup() as tasks:
            driving = tasks.create_task(drive(device))
            await page.goto(f"http://127.0.0.1:{device._parts.require(HttpPart).port}")
            claims = page.locator("#map .claims")
            for claim in "s1", "s2":
                pose["claim"] = claim
                await claims.locator("li", has_text=f"r1sample {claim}").wait_for()
            await page.locator("#map .legend .claim").wait_for()
            left = page.locator("#map .left li")
            await left.get_by_text("2 left; 1 claimed").wait_for()
            pose["claim"] = None
            await left.get_by_text("2 left", exact=True).wait_for()
            await claims.wait_for(state="hidden")
            driving.cancel()

    in_browser(story)
