"""Pictures of a device with a camera: who gets them, and that none leaves the device unless its owner allows that."""

import asyncio
import base64

import aiohttp
import pytest

from flockmq.features.cameras.images import live
from flockmq.features.cameras.images import part as device_pictures
from flockmq_broker.base.errors import CallFailed
from flockmq_broker.security.acl.permissions import right_for
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.topics.topic_names import call_topic
from tests.support.waiting import until

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from flockmq.features.cameras.images.part import ImagesPart
from tests.features.cameras.images.shop import JPEG, PROXY, address_of, fleet


async def get(device, path, **headers):
    """Return the status of a request, and the beginning of its answer."""
    url = address_of(device) + path
    async with aiohttp.ClientSession() as browser, browser.get(url, headers=headers) as answer:
        return answer.status, (await answer.read())[:3]


async def listed(device):
    """Return what the page lists."""
    url = f"{address_of(device)}/page/pictures"
    async with aiohttp.ClientSession() as browser, browser.post(url, json={}) as answer:
        return await answer.json()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("access", ["", "device", "fleet"])
async def test_pictures_go_only_where_their_owner_allows(tmp_path, monkeypatch, access):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.1)
    monkeypatch.setattr(device_pictures, "HOLD_S", 0.1)

    async with fleet(tmp_path, access) as (shop, desk, heard):
        seen = lambda: desk.world.snapshot().all_readings.get(("shop", "door"))  # noqa: E731 - a condition
        await until(seen, "a reading of the camera")
        if not access:
            assert await get(shop, "/pictures/door") == (404, b"the")
            assert not (tmp_path / "shop" / "pictures").exists()
            assert await listed(shop) == {"cameras": [], "kept": []}
            assert shop._parts.find(ImagesPart) is None  # so nothing can be published
            assert not heard
            return
        await until(lambda: [*(tmp_path / "shop").glob("pictures/*.jpg")], "a kept picture")
        assert await get(shop, "/pictures/door") == (200, JPEG)
        assert await get(shop, "/pictures/shop/door") == (200, JPEG)
        [kept] = (await listed(shop))["kept"]
        assert await get(shop, f"/pictures/{kept['name']}") == (200, JPEG)
        through_proxies = [{"Host": PROXY}, {"X-Forwarded-For": "192.0.2.7"}]
        statuses = [(await get(shop, "/pictures/door", **one))[0] for one in through_proxies]
        if access == "device":
            assert statuses == [403, 403]
            await asyncio.sleep(3 * device_pictures.SEND_S)  # nothing can be waited for
            assert not heard
            assert await get(desk, "/pictures/shop/door") == (404, b"sho")
            return
        assert statuses == [200, 200]
        await until(lambda: heard, "a picture on the mesh")
        assert {message.topic for message in heard} == {"flock/v1/town/picture/shop/door"}
        assert len(heard[0].payload) <= 32 * 1024
        assert await get(desk, "/pictures/shop/door") == (200, JPEG)
        [camera] = (await listed(desk))["cameras"]
        assert (camera["device"], camera["sensor"]) == ("shop", "door")


async def watch(device, headers=None, **question):
    """Return the status of a request for a live frame of the door, and its answer."""
    url, question = (
        f"{address_of(device)}/page/camera",
        {"device": "shop", "sensor": "door"} | question,
    )
    async with (
        aiohttp.ClientSession() as browser,
        browser.post(url, json=question, headers=headers) as answer,
    ):
        return answer.status, await (answer.json() if answer.status == 200 else answer.text())


@pytest.mark.slow
async def test_live_view_of_another_device_costs_nothing_until_somebody_looks(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.1)
    monkeypatch.setattr(live, "LIVE_GAP_S", 600)
    sides, encode = [], device_pictures._rendered_jpeg
    monkeypatch.setattr(
        device_pictures, "_rendered_jpeg", lambda *given: sides.append(given[1]) or encode(*given)
    )
    gate = [[0, 0.5], [1, 0.5]]

    async with fleet(tmp_path, "fleet", lines={"gate": gate}) as (shop, desk, heard):
        await until(lambda: heard, "a picture on the mesh")
        assert set(sides) == {640}
        answers = await asyncio.gather(*(watch(desk) for _ in range(5)))
        assert [each for each in sides if each != 640] == [960]
        status, frame = answers[0]
        assert status == 200
        assert all(each == answers[0] for each in answers)
        assert base64.b64decode(frame["jpeg"]).startswith(JPEG)
        assert [each["id"] for each in frame["view"]["objects"]] == ["seen-1"]
        assert frame["view"]["geometry"]["lines"] == {"gate": gate}
        assert await watch(desk, after=frame["view"]["frame"]) == (204, "")
        assert (await watch(desk, sensor="yard"))[0] == 404
        assert (await watch(shop, sensor=7))[0] == 400


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (None, "it keeps no images"),
        (b"\x01", "Expected `object`"),
        (bytes(200_000), "200000 bytes"),
    ],
    ids=["no service", "no frame", "too large"],
)
async def test_device_without_a_live_view_is_explained(tmp_path, monkeypatch, answer, why):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.1)
    monkeypatch.setattr(device_pictures, "SERVICE", "other")
    async with fleet(tmp_path, "fleet") as (shop, desk, heard):
        if answer is not None:
            RpcEndpoint(shop.node, "town").serve(live.SERVICE, lambda _: answer, binary=True)
        await until(lambda: heard, "a picture on the mesh")
        status, text = await watch(desk)
        assert (status, why in text) == (502, True), text


@pytest.mark.slow
async def test_live_view_stays_on_the_device_unless_pictures_may_leave_it(tmp_path):
    async with fleet(tmp_path, "device") as (shop, desk, heard):
        await until(lambda: desk.world.snapshot().all_readings, "a reading of the camera")
        assert (await watch(shop))[0] == 200
        assert (await watch(shop, {"X-Forwarded-For": "192.0.2.7"}))[0] == 403
        assert (await watch(desk))[0] == 404
        with pytest.raises(CallFailed, match='not a camera with pictures = "fleet"'):
            await live.fetch_frame(RpcEndpoint(desk.node, "town"), "shop", "door", None)
        assert not heard


@pytest.mark.slow
async def test_page_gets_the_lines_for_a_drawing(tmp_path):
    async with fleet(tmp_path, "device") as (shop, _, _), aiohttp.ClientSession() as browser:
        url = f"{address_of(shop)}/page/camera-settings"
        async with browser.post(url, json={"lines": {"door": [[0, 0], [1, 1]]}}) as answer:
            assert (await answer.json())["toml"].startswith("lines.door = ")
        async with browser.post(url, json={"lines": "door"}) as answer:
            assert answer.status == 400


def test_programs_may_not_call_for_live_frames():
    topic = call_topic(site="town", to="shop", service=live.SERVICE, sender="desk", call="1")
    assert right_for(topic, "desk") is None
