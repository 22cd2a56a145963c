"""What the live feed says about the floor, and the caption and the plan that go with the map."""

import aiohttp
import pytest

from flockmq.features.http.page import plan
from flockmq.features.http.page.caption import CAPTION_TOPIC, read_caption
from flockmq.features.http.part import HttpPart
from flockmq.testing import LocalFleet
from flockmq_agent.contract.payloads.floor import Track
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.floor.hall import NO_HALL, Hall, Shelf
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import body_id
from tests.features.http.page.pages import (
    frame_with,
    landmark,
    layout,
    obstacle,
    rectangle,
    scan,
    served,
    track,
    white_png,
)
from tests.support.waiting import until


async def test_object_that_several_observers_see_is_sent_once(tmp_path):
    async with served(tmp_path) as here:
        for device in "bc":
            here.node.publish_nowait(*scan(device, track("1-a", "car", 1, 2)))
            here.node.publish_nowait(
                *obstacle(device, "o-1", x_m=1, y_m=2, frame="hall", tracked=True)
            )
        here.node.publish_nowait(*obstacle("d", "o-2"))
        await until(lambda: len(here.world.snapshot().obstacles) == 3, "the obstacles")
        await until(lambda: len(here.world.floor("hall").observers) == 2, "the reports")
        async with here.open() as feed:
            fleet = (await feed.receive_json())["fleet"]
    (found,) = fleet["objects"].values()
    assert (found["name"], found["position"], found["observers"]) == ("1-a", [1, 2], ["b", "c"])
    assert fleet["obstacles"].keys() == {"d o-2"}


async def test_reported_objects_have_the_ids_of_their_agents_and_all_reporters(tmp_path):
    place = {"x_m": 1, "y_m": 2, "frame": "field"}
    async with served(tmp_path) as here:
        for device in "bc":
            shared = {"has_fleet_id": True, "typed_name": "Grün_2"}
            here.node.publish_nowait(*obstacle(device, id_for("Grün_2"), **place, **shared))
            here.node.publish_nowait(*obstacle(device, "7", **place))
        await until(lambda: len(here.world.snapshot().obstacles) == 4, "the obstacles")
        async with here.open() as feed:
            fleet = (await feed.receive_json())["fleet"]
    found = sorted((each["label"], each["observers"]) for each in fleet["objects"].values())
    assert found == [("7", ["b"]), ("7", ["c"]), ("Grün_2", ["b", "c"])]
    assert not fleet["scanned"]


async def test_objects_and_robots_have_their_sizes_unless_those_are_nonsense(tmp_path):
    radii_m = {"a": 0.456, "b": 2, "c": -1, "d": "big", "e": True, "f": 1e300, "g": [1], "h": None}
    body = Track(body_id("r1"), "rover", (9, 9), (0, 0), (0.05, 0, 0.05, 0.1))
    async with served(tmp_path) as here:
        for name, radius_m in radii_m.items():
            place = {"x_m": 1, "y_m": 2, "frame": "hall", "further_fields": {"radius_m": radius_m}}
            here.node.publish_nowait(*obstacle("b", name, **place))
        here.node.publish_nowait(*scan("r1", body, sensor=POSE_REPORT, pose=(9, 9, 0)))
        await until(lambda: len(here.world.floor("hall").objects) == 9, "the objects")
        async with here.open() as feed:
            fleet = (await feed.receive_json())["fleet"]
    sized = {
        each["label"]: each["radius"] for each in fleet["objects"].values() if "radius" in each
    }
    assert sized == {"a": 0.46, "b": 2}
    assert fleet["places"]["hall r1"]["radius"] == 0.4


async def test_landmark_in_sight_differs_from_a_passing_detection(tmp_path):
    async with served(tmp_path) as here:
        await here.node.publish(*landmark("1-a", "can", 1, 2), retained=True)
        here.node.publish_nowait(*scan("b", track("1-a", "can", 1, 2), track("2-a", "can", 5, 2)))
        await until(lambda: len(here.world.floor("hall").objects) == 2, "the objects")
        async with here.open() as feed:
            objects = (await feed.receive_json())["fleet"]["objects"]
    assert [key for key, each in objects.items() if "landmark" in each] == ["hall 1-a"]


async def test_page_gets_the_hall_and_its_end(tmp_path):
    async with served(tmp_path) as here:
        hall = Hall(((0, 0), (9, 0), (9, 9)), [Shelf(((5, 1), (6, 1), (6, 2)))])
        here.world.floor_state.set_hall("map", hall)
        async with here.open() as feed:
            (record,) = (await feed.receive_json())["fleet"]["halls"].values()
            assert (record["walls"], record["shelves"]) == (
                [0, 0, 9, 0, 9, 9],
                [[5, 1, 6, 1, 6, 2]],
            )
            here.world.floor_state.set_hall("map", NO_HALL)
            while "halls" not in (fleet := (await feed.receive_json()).get("fleet", {})):
                pass
            assert fleet["halls"] == {"map hall": None}


async def test_zone_loses_its_count_when_its_observer_falls_silent(tmp_path):
    async with served(tmp_path) as here, here.open() as feed:

        async def count():
            return (await frame_with(feed, "zones"))["fleet"]["zones"]["hall press"]["count"]

        here.node.publish_nowait(*layout("b", press=rectangle(1, 1, 2, 2)))
        assert await count() is None
        here.node.publish_nowait(*scan("b", covers=rectangle(0, 0, 3, 3)))
        assert await count() == 0
        here.node.publish_nowait(*scan("b", covers=rectangle(0, 0, 3, 3), ttl_ms=100))
        assert await count() is None


async def test_devices_with_a_pose_have_a_place_on_the_map(tmp_path):
    async with served(tmp_path) as here:
        here.node.publish_nowait(*layout("b", pose=(1.0, 2.0, 0.5)))
        here.node.publish_nowait(*layout("c"))
        await until(lambda: len(here.world.snapshot().layouts) == 2, "the layouts")
        async with here.open() as feed:
            (place,) = (await feed.receive_json())["fleet"]["places"].values()
    assert (place["name"], place["pose"], place["fixed"]) == ("b", [1, 2, 0.5], True)


async def test_caption_comes_and_goes_with_its_retained_value(tmp_path):
    async with served(tmp_path) as here, here.open() as feed:
        for payload, record in (
            (b'{"text": "Hi", "command": "ls"}', {"text": "Hi", "command": "ls"}),
            (b"", None),
        ):
            await here.node.publish(CAPTION_TOPIC, payload, retained=True)
            assert (await frame_with(feed, "captions"))["fleet"]["captions"] == {"demo": record}


@pytest.mark.parametrize(
    ("payload", "cause"),
    [
        (b"Hi", "malformed"),
        (b"{}", "`text`"),
        (b'{"text": "\xff"}', "UTF-8"),
        (b" " * 2000, "1024 bytes"),
    ],
)
def test_payload_that_is_no_caption_says_why(payload, cause):
    assert cause in read_caption(payload).text


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (None, "cannot be read: No such file"),
        (b"<svg/>", "is not a PNG or JPEG image"),
        (b"\xff\xd8\xff" * 50, "has over"),
    ],
    ids=["missing", "no image", "too large"],
)
async def test_bad_plan_is_a_problem_until_the_file_is_mended(
    tmp_path, monkeypatch, content, cause
):
    monkeypatch.setattr(plan, "PLAN_BYTES_MAX", 100)
    file = tmp_path / "hall.png"
    if content is not None:
        file.write_bytes(content)
    floor = {"plan": {"file": str(file), "area": [0, 0, 20, 10]}}
    async with LocalFleet() as fleet, aiohttp.ClientSession() as browser:
        device = await fleet.add_device({"device": "a", "http": {"port": 0}, "floor": floor})
        url = f"http://127.0.0.1:{device._parts.require(HttpPart).port}/page/plan"

        def reasons():
            return [each["why"] for each in device.report()["problems"] if each["kind"] == "plan"]

        (reason,) = reasons()
        assert f"{file} {cause}" in reason
        async with browser.get(url) as answer:
            assert answer.status == 404
            assert cause in await answer.text()
        file.write_bytes(white_png())
        async with browser.get(url) as answer:
            assert (answer.content_type, await answer.read()) == ("image/png", white_png())
        assert not reasons()
