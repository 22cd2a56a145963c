"""The map in a real Chromium."""

import asyncio
import json
import zlib

import pytest

from flockmq.features.http.page.caption import CAPTION_TOPIC
from flockmq.features.http.page.plan import FloorPlan
from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.messages import Inference, ModelStatus, encode
from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.contract.payloads.floor import FloorLayout, SearchedTile, SearchGrid
from flockmq_agent.core.config.tables.floor import PlanConfig
from flockmq_agent.world.floor.observing import POSE_REPORT
from tests.features.history.stopping import CAMERA, hall_after_a_stop
from tests.features.http.page.measures import CLIPPED, RECORD_TEXTS
from tests.features.http.page.pages import (
    heartbeat,
    landmark,
    layout,
    link,
    obstacle,
    rectangle,
    repeating,
    resources,
    scan,
    status,
    track,
    white_png,
)

pytestmark = pytest.mark.slow

PERSON = track("1-a", "person", 10, 5)
"""In the middle of the plan, and so of the canvas."""
HALL = (
    layout("camera", (1, 1, 0.5), press=rectangle(9, 4, 11, 6), dock=rectangle(16, 1, 19, 3)),
    scan("camera", PERSON, covers=rectangle(1, 1, 12, 9)),
    scan("robot", PERSON, sensor="lidar"),
    scan("robot", sensor=POSE_REPORT, pose=(14, 7, 3)),
    landmark("2-b", "pallet", 15, 2),
)


@pytest.mark.long
@pytest.mark.parametrize(("width", "height"), [(1440, 900), (390, 844)])
def test_map_is_on_the_first_screen_and_a_click_says_who_sees_an_object(
    run, tmp_path, width, height
):
    async def story(here, page):
        errors = []
        page.on("pageerror", errors.append)
        await page.set_viewport_size({"width": width, "height": height})
        for topic, payload in HALL:
            here.node.publish_nowait(topic, payload)
        await page.goto("/")
        await page.get_by_role(
            "img", name="1 \u00d7 pallet and 1 \u00d7 person; 2 observers"
        ).wait_for()
        await page.locator("#map img").wait_for()
        await page.locator("#figures div", has_text="Objects2").wait_for()
        assert await page.locator("#obstacles").is_hidden()
        assert await page.locator("#map .zones li").all_text_contents() == [
            "dockunwatched",
            "press1",
        ]
        await page.locator("#map .objects li", has_text="palletremembered").wait_for()
        canvas = page.locator("#map canvas")
        assert (await canvas.bounding_box())["y"] < height - 200
        await canvas.click()
        await page.get_by_text("seen by camera and robot/lidar").wait_for()
        await page.get_by_label("Follow a robot").select_option("robot")
        await page.evaluate("new Promise(requestAnimationFrame)")
        await canvas.click()
        await page.locator("#sheet h2", has_text="robot").wait_for()
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        assert not errors

    (tmp_path / "hall.png").write_bytes(white_png())
    plan = FloorPlan("hall", PlanConfig(str(tmp_path / "hall.png"), (0, 0, 20, 10)))
    run(story, tmp_path / "state", plan=plan)


def running(device, **result):
    """Return the messages of a device that runs version 2 of a model, with this result."""
    model = {"name": "net", "version": "2", "at_ms": 0}
    status = ModelStatus(
        **model, manifest="0" * 64, sha256="0" * 64, state="active", reason="", running="2", refused={}
    )  # fmt: skip
    inference = Inference(**model, tick_s=0, horizon_s=0, latency_ms=1, state_age_ms=0, **result)
    return (
        heartbeat(device),
        (f"flock/v1/town/model-status/{device}/net", encode(status)),
        (f"flock/v1/town/inference/{device}/net", encode(inference)),
    )


@pytest.mark.long
def test_map_has_links_versions_and_results_and_counts_objects_by_kind(run, tmp_path):
    cars = [track(f"{number}-a", "car", 3 * number, 5) for number in range(1, 61)]
    messages = (
        layout("east", (90, 1, 0)), layout("west", (1, 1, 0)), link("east", "west"), scan("east", *cars),
        *running("east", forecast=(1.234, 2, 3, 4, 5)),
        layout("north", (45, 9, 0)),
        *running("north", forecast=(0.5, 1, 2), outputs={"speed": [[0.5]], "goal": [[1.0, 2.0]]}),
        *running("west", forecast=(), classes={"owl": 0.9, "hawk": 0.06, "jay": 0.02, "hen": 0.01}),
    )  # fmt: skip

    async def repeat(here):
        while True:
            for message in messages:
                here.node.publish_nowait(*message)
            await asyncio.sleep(0.5)

    async def story(here, page):
        repeating = asyncio.create_task(repeat(here))
        await page.goto("/")
        for result in (
            "forecast 1.23 2 3 4 …",
            "speed 0.5 · goal 1 2",
            "owl 0.9 · hawk 0.06 · jay 0.02",
        ):
            await page.locator("#map").get_by_text(f"net version 2 {result}").wait_for()
            await page.locator("#devices").get_by_text(result, exact=True).wait_for()
        await page.locator("#map .legend .link").wait_for()
        await page.locator("#map .legend").get_by_text("car").wait_for()
        legend = await page.locator("#map .legend li:has(i, svg)").all_text_contents()
        assert legend == ["car", "device", "link", "unwatched"]
        await page.locator("#map .objects li").get_by_text("60 \u00d7 car").click()
        await page.locator("#map .picked").get_by_text("seen by east").wait_for()
        assert await page.locator("#map .objects li").count() == 1
        repeating.cancel()

    run(story, tmp_path)


IS_PAINTED = """([canvas, across, down]) => {
    const { data } = canvas.getContext("2d").getImageData(across * canvas.width, down * canvas.height, 1, 1);
    return data[3] > 0;
}"""
"""Whether the map has paint at a point, which is given as fractions of its width and height."""


@pytest.mark.long
def test_classes_differ_in_shape_and_keep_it_and_a_reported_size_is_drawn(run, tmp_path):
    symbols = """all => Object.fromEntries(all.map(
        (item) => [item.textContent, item.querySelector("polygon").getAttribute("points")]
    ))"""
    kinds = "person", "can", "cone", "crate", "cup", "dock", "rock", "tyre"

    async def story(here, page):
        pond = {"x_m": 0, "y_m": 0, "frame": "hall", "further_fields": {"radius_m": 20}}
        here.node.publish_nowait(*obstacle("b", "pond", **pond))
        for x, kind in enumerate(kinds):
            here.node.publish_nowait(*landmark(f"1-q{x}", kind, x, 0))
        await page.goto("/")
        legend = page.locator("#map .legend li:has(svg)")
        await legend.nth(len(kinds)).wait_for()
        before = await legend.evaluate_all(symbols)
        assert before.keys() == {*kinds, "car"}
        assert len(set(before.values())) == len(before)
        canvas = await page.query_selector("#map canvas")
        await page.wait_for_function(IS_PAINTED, arg=[canvas, 0.5, 0.1])
        assert not await page.evaluate(IS_PAINTED, [canvas, 0.5, 0.01])
        assert await page.locator("#map .left").is_hidden()  # landmarks alone are no job

        here.node.publish_nowait(*landmark("1-r", "bottle", 0, 5))
        await legend.get_by_text("bottle").wait_for()
        assert (await legend.evaluate_all(symbols)).items() > before.items()

    run(story, tmp_path)


@pytest.mark.long
def test_map_shows_what_is_left_of_the_ground_and_of_each_class(run, tmp_path):
    block = 0, 0, 20, 10  # 10 by 5 m
    south_west = zlib.compress((b"\1" * 10 + b"\0" * 10) * 5 + b"\0" * 100)
    tile = SearchedTile(SearchGrid(0.5, block, 200), ("bottle", "can"), 600, block, south_west)
    shared = "flock/v1/town/floor/b/tile", encode(FloorLayout("hall", searched=tile))

    async def story(here, page):
        stain = landmark("3-a", "can", 5, 2)
        for message in shared, landmark("1-a", "can", 4, 2), stain:
            await here.node.publish(*message, retained=True)
        here.world.floor_state.set_dismissal("3-a", stain[1])
        await page.goto("/")
        left = page.locator("#map .left li")
        await left.nth(2).wait_for()
        assert await left.all_text_contents() == [
            "ground75 % leftnot searched in the last 10 min",
            "bottle0 left",
            "can1 left; 1 dismissed",
        ]
        for name in "searched", "dismissed":
            await page.locator("#map .legend").get_by_text(name).wait_for()
        canvas = await page.query_selector("#map canvas")
        await page.wait_for_function(IS_PAINTED, arg=[canvas, 0.3, 0.7])
        for corner in (0.3, 0.3), (0.7, 0.3), (0.7, 0.7):
            assert not await page.evaluate(IS_PAINTED, [canvas, *corner])

        here.world.floor_state.set_dismissal("3-a", b"")
        await left.get_by_text("2 left", exact=True).wait_for()
        here.node.publish_nowait(*scan("b", track("4-a", "can", 8, 1)))
        await page.locator("#map .objects").get_by_text("3 \u00d7 can").wait_for()
        assert await left.last.text_content() == "can2 left"  # one detection is no target

    run(story, tmp_path)


@pytest.mark.long
def test_ground_is_hatched_only_on_a_map_that_has_had_scans(run, tmp_path):
    is_hatched = """canvas => {
        const { data } = canvas.getContext("2d").getImageData(20, 20, 20, 20);
        return data.some(Boolean);
    }"""

    async def story(here, page):
        for device in "bc":
            here.node.publish_nowait(*obstacle(device, "7", x_m=1, y_m=2, frame="hall"))
        await page.goto("/")
        await page.locator("#map .objects").get_by_text("7 of b and 7 of c").wait_for()
        await page.locator("#map .objects").get_by_role("button").click()
        await page.locator("#map .picked", has_text="car 7reported by").wait_for()
        assert await page.locator("#map .legend .unwatched").is_hidden()
        assert not await page.locator("#map canvas").evaluate(is_hatched)

        # A page that is opened after the last scanner has failed must not show its ground as free.
        here.world.floor_state.note_scanned("hall")
        here.node.publish_nowait(*obstacle("b", "8", x_m=2, y_m=2, frame="hall"))
        await page.reload()
        await page.locator("#map .legend .unwatched").wait_for()
        await page.wait_for_function(is_hatched, arg=await page.query_selector("#map canvas"))

    run(story, tmp_path)


@pytest.mark.long
def test_page_without_coordinates_has_no_map_but_shows_a_caption_as_text(run, tmp_path):
    async def story(here, page):
        here.node.publish_nowait(*obstacle("b", "o-1"))
        await page.goto("/")
        await page.locator("#obstacles").get_by_text("1 \u00d7 car").wait_for()
        assert await page.locator("#map").is_hidden()
        caption = {"text": "<b>A robot</b> slows down.", "command": "mosquitto_sub -t robots/#"}
        await here.node.publish(CAPTION_TOPIC, json.dumps(caption).encode(), retained=True)
        for text in caption.values():
            await page.locator("#caption").get_by_text(text).wait_for()

    run(story, tmp_path)


@pytest.mark.long
def test_robot_shows_its_newest_command_and_why_it_falls_back(run, tmp_path):
    async def drive(here):
        while True:
            here.node.publish_nowait(*heartbeat("robot"))
            here.node.publish_nowait("robots/r1/speed", b"0.8125001")
            await asyncio.sleep(0.5)

    def announce(here, value, why=""):
        commands = (CommandStatus("robots/r1/speed", value, why),)
        here.node.publish_nowait(*resources("robot", 0, commands=commands))

    async def story(here, page):
        for topic, payload in HALL:
            here.node.publish_nowait(topic, payload)
        announce(here, 1.5)
        driving = asyncio.create_task(drive(here))
        await page.goto("/")
        robot = page.locator("#map .placed li", has_text="robot")
        await robot.get_by_text("speed 0.81", exact=True).wait_for()
        announce(here, 0.2, "the camera is silent")
        await robot.get_by_text("speed 0.2, fallback").wait_for()
        await robot.get_by_role("button").click()
        await (
            page.locator("#sheet")
            .get_by_text("0.2, the fallback, because the camera is silent")
            .wait_for()
        )
        driving.cancel()

    run(story, tmp_path)


def test_stop_of_another_device_is_shown_on_a_map_of_nav2(in_browser, tmp_path):
    async def story(page):
        errors = []
        page.on("pageerror", lambda error: errors.append(error.message))
        floor = CAMERA | {"plan": {"file": str(tmp_path / "map.yaml")}}
        async with hall_after_a_stop(tmp_path, http={"port": 0}, floor=floor) as (_, gate):
            await page.goto(f"http://127.0.0.1:{gate._parts.require(HttpPart).port}/")
            await page.get_by_role("button", name="Show stops").click()
            stop = page.locator("#stops li", has_text="r1 stopped").last
            await stop.get_by_text("input x: 0.75").wait_for()
            await stop.get_by_role("button").click()
            await page.get_by_text("Not live").wait_for()
            await page.locator("#map .placed").get_by_text("speed 1", exact=True).wait_for()
            person = page.locator("#map .objects").get_by_role("button", name="person")
            await person.click()
            await page.get_by_text("seen by gate/door").wait_for()
            await page.locator("#map img").wait_for()
            await page.get_by_role("button", name="Back to now").click()
            await person.wait_for(state="hidden")
        assert not errors

    (tmp_path / "map.pgm").write_bytes(b"P5 3 2 255\n\xcd\xfe\xfe\xfe\xfe\xfe")
    (tmp_path / "map.yaml").write_text("{image: map.pgm, resolution: 6, origin: [-9, -6, 0]}")
    in_browser(story)


@pytest.mark.long
@pytest.mark.parametrize(("width", "height"), [(1366, 768), (1440, 900), (390, 844)])
def test_problems_above_the_map_are_shown_whole(run, tmp_path, width, height):
    problems = [
        {"kind": "sensor", "device": name, "what": f"door {name} is silent", "why": "it is stuck " * 12, "do": "oil it"}
        for name in "abcdef"
    ]  # fmt: skip

    async def story(here, page):
        await page.set_viewport_size({"width": width, "height": height})
        await here.node.publish(CAPTION_TOPIC, b'{"text": "A hall"}', retained=True)
        here.problems.update = lambda _report: problems
        for topic, payload in HALL:
            here.node.publish_nowait(topic, payload)
        await page.goto("/")
        await page.locator("#map canvas").wait_for()
        await page.locator("#verdict li").nth(4).wait_for()
        assert await page.locator("#verdict").evaluate(CLIPPED) == []
        await page.get_by_text("more problems").click()
        await page.locator("#verdict li").first.wait_for(state="hidden")

    run(story, tmp_path)


@pytest.mark.long
def test_class_is_spelt_as_an_agent_has_reported_it(run, tmp_path):
    async def story(here, page):
        here.node.publish_nowait(*landmark("2-b", "agv", 15, 2))
        place = {"x_m": 1, "y_m": 2, "frame": "hall"}
        here.node.publish_nowait(*obstacle("b", "7", kind="AGV", ttl_ms=3_600_000, **place))
        await page.goto("/")
        await page.locator("#map .objects").get_by_text("2 \u00d7 AGV", exact=True).wait_for()
        await page.locator("#map .legend").get_by_text("AGV", exact=True).wait_for()

    run(story, tmp_path)


def test_reason_beside_a_robot_is_drawn_whole(run, tmp_path):
    why = "the reading of the front lidar is older than its limit, so the way ahead is unknown"

    def messages():
        yield from (status("r2"), heartbeat("r2"), layout("r2", (0, 0, 0)))
        yield resources("r2", 0, stop="off", stop_reasons={"model": why})

    async def story(here, page):
        await page.add_init_script(RECORD_TEXTS)
        async with repeating(here.node, messages):
            await page.goto("/")
            await page.wait_for_function("(why) => window.drawn.includes(why)", arg=why)

    run(story, tmp_path)
