"""A camera's live view in a real Chromium, and drawing into it with the mouse."""

import contextlib

import numpy as np
import pytest

from flockmq.features.cameras.calibration import watch
from flockmq.features.cameras.calibration.service import Proposal
from flockmq.features.cameras.images import part as device_pictures
from flockmq.features.cameras.options import read_camera_options
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.floor import FloorConfig
from tests.support.waiting import until

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

import cv2

from tests.features.cameras.images.shop import address_of, fleet

pytestmark = pytest.mark.slow

GATE = [[0.1, 0.8], [0.9, 0.8]]
FLOOR = [(0.2, 0.9, 0, 0), (0.8, 0.9, 4, 0), (0.7, 0.6, 4, 6.5), (0.3, 0.6, 0, 6.5)]


class Drawing:
    """The dialog of a camera, as a user handles it. Places are shares of the image."""

    def __init__(self, page):
        self.page = page
        self.dialog = page.locator("#camera")

    async def press(self, name):
        await self.dialog.get_by_role("button", name=name, exact=True).first.click()

    async def pixels(self, x, y):
        box = await self.dialog.locator(".view").bounding_box()
        return box["x"] + x * box["width"], box["y"] + y * box["height"]

    async def click(self, *places):
        for place in places:
            await self.page.mouse.click(*await self.pixels(*place))

    async def drag(self, start, end):
        await self.page.mouse.move(*await self.pixels(*start))
        await self.page.mouse.down()
        await self.page.mouse.move(*await self.pixels(*end), steps=3)
        await self.page.mouse.up()

    async def type(self, *texts):
        """Fill the field that has the focus and those after it, and press Enter."""
        for number, text in enumerate(texts, 1):
            await self.page.keyboard.type(str(text))
            await self.page.keyboard.press("Tab" if number < len(texts) else "Enter")

    async def options(self, folder):
        """Return the options of a camera whose device.toml has the lines that the page gives."""
        await self.dialog.locator(".copy:enabled").wait_for()
        lines = await self.dialog.locator(".toml").inner_text()
        path = folder / "device.toml"
        path.write_text(
            f'device = "shop"\n[[sensor]]\nname = "door"\nsource = 0\nmodel = "m.tflite"\n{lines}'
        )
        return read_camera_options(load(path).sensors[0].options)


@contextlib.asynccontextmanager
async def opened(page, device):
    """Open the dialog of the door on a device's page. No script may fail."""
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    await page.goto(address_of(device))
    await page.get_by_role("button", name="door of shop").click()
    await page.locator("#camera .object", has_text="class-0 #1").wait_for()
    yield Drawing(page)
    assert not errors


def near(points):
    return pytest.approx(np.array(points), abs=0.004)


@pytest.mark.long
def test_what_is_drawn_with_the_mouse_loads_as_device_toml(in_browser, tmp_path):
    async def story(page):
        async with fleet(tmp_path, "device") as (shop, _, _), opened(page, shop) as user:
            await user.press("Zone")
            await user.click((0.6, 0.1), (0.998, 0.1), (0.9, 0.5), (0.6, 0.1))
            await user.type("Till 2")
            await user.press("Line")
            await user.click(*GATE)
            await user.type("entry")
            await user.press("Swap in and out")
            await user.press("Mask")
            await user.click((0.05, 0.05), (0.2, 0.05))
            await page.mouse.dblclick(*await user.pixels(0.05, 0.3))
            await user.press("Floor")
            for x, y, *metres in FLOOR:
                await user.click((x, y))
                await user.type(*metres)
            options = await user.options(tmp_path)
            assert options.zones["till-2"] == near([(0.6, 0.1), (1, 0.1), (0.9, 0.5)])
            assert options.zones["till-2"][1][0] == 1, "points snap to the edge"
            assert options.lines["entry"] == near(GATE[::-1])
            assert options.masks == near([[(0.05, 0.05), (0.2, 0.05), (0.05, 0.3)]])
            assert options.floor == near(FLOOR)
            assert await page.locator("#camera .grid polyline").count() > 10

            await user.press("Copy")
            await page.context.grant_permissions(["clipboard-read"])
            assert "lines.entry = " in await page.evaluate("navigator.clipboard.readText()")

    in_browser(story)


@pytest.mark.long
def test_shapes_of_the_camera_are_changed_and_mistakes_are_named(in_browser, tmp_path):
    till = [[0.5, 0.2], [0.9, 0.2], [0.9, 0.6], [0.5, 0.6]]

    async def story(page):
        async with (
            fleet(tmp_path, "device", zones={"till": till}, lines={"gate": GATE}) as (shop, _, _),
            opened(page, shop) as user,
        ):
            await page.get_by_text("The camera runs with these lines.").wait_for()
            await user.drag((0.7, 0.4), (0.95, 0.4))  # only as far as the edge
            await user.drag((0.8, 0.2), (0.8, 0.1))  # the middle of a side
            await user.click((0.6, 0.6))
            await page.keyboard.press("Delete")
            changed = near([(0.6, 0.2), (0.8, 0.1), (1, 0.2), (1, 0.6)])
            assert (await user.options(tmp_path)).zones["till"] == changed

            await user.drag((0.8, 0.1), (0.7, 0.7))
            await page.get_by_text("zones.till crosses itself").wait_for()
            assert await user.dialog.locator(".copy").is_disabled()
            await page.keyboard.press("Control+z")
            await user.press("Remove the line")
            await user.press("Close")
            await page.get_by_role("button", name="door of shop").click()
            options = await user.options(tmp_path)
            assert (options.zones["till"], options.lines) == (changed, {})

            await user.press("Reset")
            await page.get_by_text("The camera runs with these lines.").wait_for()

    in_browser(story)


@pytest.mark.long
def test_proposal_of_a_self_calibration_is_shown_and_saved_only_on_request(
    in_browser, tmp_path, monkeypatch
):
    async def story(page):
        async with fleet(tmp_path, "device") as (shop, _, _), opened(page, shop) as user:
            await user.press("Calibrate from the fleet")
            await user.dialog.get_by_text("no other observer reports anybody").wait_for()
            monkeypatch.setattr(watch, "propose", lambda *_: Proposal(FLOOR, 120, 0.1, (2, -4, 3)))
            monkeypatch.setattr(watch, "ROUND_S", 0)
            await user.dialog.get_by_text("The floor points are off by 0.0").wait_for()
            assert shop.setting("flockmq-camera-door") is None
            await user.press("Save")
            await page.get_by_text("Active: the saved delay_ms, floor").wait_for()

    in_browser(story)


@pytest.mark.long
def test_camera_that_moves_asks_for_marks_from_its_robot_and_offers_no_self_calibration(
    in_browser, tmp_path
):
    async def story(page):
        moving = FloorConfig(pose="pose")
        async with fleet(tmp_path, "device", moving) as (shop, _, _), opened(page, shop) as user:
            await user.press("Floor")
            await user.dialog.get_by_text("from its robot: x ahead, y to the left").wait_for()
            assert await user.dialog.get_by_text("Calibrate from the fleet").is_hidden()
            cameras, devices = [
                await page.locator(panel).bounding_box() for panel in ("#pictures", "#devices")
            ]
            assert cameras["y"] < devices["y"]

    in_browser(story)


@pytest.mark.long
def test_drawing_is_saved_for_another_device_and_taken_back(in_browser, tmp_path, monkeypatch):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.5)

    async def story(page):
        async with fleet(tmp_path, "fleet") as (shop, desk, heard):
            await until(lambda: heard, "a picture on the mesh")
            async with opened(page, desk) as user:
                await page.get_by_text("Active: device.toml.").wait_for()
                await user.press("Line")
                await user.click(*GATE)
                await user.type("entry")
                await user.press("Save")
                await page.get_by_text("Active: the saved lines; otherwise").wait_for()
                await user.dialog.get_by_text("entry: 0 in, 0 out").wait_for()
                assert shop.setting("flockmq-camera-door")["lines"]["entry"] == near(GATE)
                await user.press("Use device.toml")
                await page.get_by_text("Active: device.toml.").wait_for()
                await user.press("Close")

                await page.locator("#devices").get_by_text("shop", exact=True).click()
                await page.get_by_role("button", name="Set a zone").click()
                await page.locator("#sheet").get_by_label("Zone").focus()
                await user.type("press", "[[0, 0], [2, 0], [2, 2]]")
                await until(lambda: "press" in desk.world.floor("map").zones, "the zone")

    in_browser(story)


@pytest.mark.long
def test_dark_camera_does_not_say_that_nothing_is_in_sight(in_browser, tmp_path):
    cv2.imwrite(night := str(tmp_path / "night.png"), np.zeros((240, 320, 3), np.uint8))

    async def story(page):
        async with fleet(tmp_path, "device", source=night) as (shop, _, _):
            await page.goto(address_of(shop))
            await page.get_by_role("button", name="door of shop").click()
            await page.get_by_text("The camera is dark.").wait_for()
            assert await page.locator("#camera .about").text_content() == ""
            assert not shop.world.snapshot().all_readings

    in_browser(story)


def test_camera_of_another_device_is_live_only_while_its_dialog_is_open(
    in_browser, tmp_path, monkeypatch
):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.5)

    async def story(page):
        asked = []
        page.on("request", lambda request: asked.append(request.url.rpartition("/")[2]))
        async with fleet(tmp_path, "fleet", lines={"gate": GATE}) as (_, desk, heard):
            await until(lambda: heard, "a picture on the mesh")
            async with opened(page, desk) as user:
                await page.locator("#camera .view").get_by_text("gate: 0 in, 0 out").wait_for()
                await until(lambda: asked.count("camera") > 2, "further frames")
                await user.press("Close")
                await page.locator("#readings").scroll_into_view_if_needed()  # or it is not polled
                polls = asked.count("readings")
                await until(lambda: asked.count("readings") > polls, "the page's next poll")
                frames, polls = asked.count("camera"), asked.count("readings")
                await until(lambda: asked.count("readings") > polls, "another poll")
                assert asked.count("camera") == frames

    in_browser(story)
