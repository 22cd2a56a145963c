"""The button that releases a robot, in a real browser."""

import pytest

from flockmq.features.http.part import HttpPart
from flockmq.testing import LocalFleet, until
from tests.features.floor_tracker.team import stand
from tests.features.hall.lost_objects.rovers import start_rovers
from tests.features.hall.release.robots import add_robot, speed_of


@pytest.mark.slow
def test_button_releases_its_robot_alone_and_the_stops_say_so(in_browser):
    async def story(page):
        async with LocalFleet() as fleet:
            r1, r2 = (
                await add_robot(fleet, "r1", http={"port": 0}),
                await add_robot(fleet, "r2", history={}),
            )
            await page.goto(f"http://127.0.0.1:{r1._parts.require(HttpPart).port}/")
            await page.locator("#devices").get_by_role("button", name="r2").click()
            await page.get_by_role("button", name="Release…").click()
            assert speed_of(r2) == 0
            await page.get_by_role("button", name="The path of r2 is clear").click()
            await page.get_by_text("r2 is released.").wait_for()
            await until(lambda: speed_of(r2) == 0.2, "the fallback")
            assert speed_of(r1) == 0
            await page.keyboard.press("Escape")
            await page.locator("#stops select").select_option("r2")
            await page.locator("#stops button").first.click()
            await page.get_by_text("r2 was released by somebody on the dashboard at r1").wait_for()

    in_browser(story)


@pytest.mark.slow
def test_button_of_a_lost_robot_releases_its_last_pose(in_browser, monkeypatch):
    monkeypatch.setattr("flockmq.features.hall.lost_objects.part.LASTS_S", 0)

    async def story(page):
        async with LocalFleet() as fleet:
            desk = await fleet.add_device({"device": "desk", "http": {"port": 0}})
            await start_rovers(fleet, "r1", "r2")
            await stand(fleet, 1, r1={"x_m": 0}, r2={"x_m": 3})
            await fleet.kill("r2")
            await page.goto(f"http://127.0.0.1:{desk._parts.require(HttpPart).port}/")
            await page.locator("#devices").get_by_role("button", name="r2").click()
            await page.get_by_role("button", name="Release…").click()
            await page.get_by_role("button", name="r2 is gone from there").click()
            await page.get_by_text("no longer avoid its last position, (3.0, 0.0).").wait_for()
            floor = fleet.device("r1").world.floor
            await until(lambda: not floor("map").lost_robots, "the release")

    in_browser(story)
