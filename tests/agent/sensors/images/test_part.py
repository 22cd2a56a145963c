"""Pictures of a device with a camera: who gets them, and that none leaves the device unless its owner allows that."""

import asyncio
import contextlib

import aiohttp
import pytest

from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
    SensorConfig,
)
from flockmq_agent.device import Device
from flockmq_agent.sensors.images import part as device_pictures
from tests.agent.sensors.camera.scripted import DETECTOR, RED, scene
from tests.support.waiting import until

cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

JPEG = b"\xff\xd8\xff"
PROXY = "flock.example.org"


@pytest.fixture
def video(tmp_path):
    """Return the path of a short video with a red thing."""
    path = tmp_path / "yard.avi"
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter.fourcc(*"MJPG"), 20, (640, 320))
    for _ in range(40):
        writer.write(cv2.cvtColor(cv2.resize(scene((1, 1, RED)), (640, 320)), cv2.COLOR_RGB2BGR))
    writer.release()
    return path


@contextlib.asynccontextmanager
async def fleet(tmp_path, video, access):
    """Start a device with a camera and its neighbour, which collects all messages with a picture."""
    options = {"source": str(video), "model": str(DETECTOR), "frames_min": 1}
    if access:
        options["pictures"] = access
    sensor = SensorConfig("flockmq_agent.sensors.camera.sensor:make", options, "door")
    here = Config(
        device="shop",
        site="town",
        state=str(tmp_path / "shop"),
        broker=BrokerConfig(port=0),
        http=HttpConfig(port=0, names=(PROXY,)),
        sensor=(sensor,),
    )
    async with Device(here) as shop:
        there = Config(
            device="desk",
            site="town",
            state=str(tmp_path / "desk"),
            broker=BrokerConfig(port=0),
            http=HttpConfig(port=0),
            neighbour=(NeighbourConfig("shop", "127.0.0.1", shop.node.port),),
        )
        async with Device(there) as desk:
            heard = []
            desk.node.subscribe(lambda batch: heard.extend(m for m in batch if JPEG in m.payload))
            yield shop, desk, heard


async def get(device, path, **headers):
    """Return the status of a request, and the beginning of its answer."""
    url = f"http://127.0.0.1:{device._parts.get('http').port}{path}"
    async with aiohttp.ClientSession() as browser, browser.get(url, headers=headers) as answer:
        return answer.status, (await answer.read())[:3]


async def listed(device):
    """Return what the page lists."""
    url = f"http://127.0.0.1:{device._parts.get('http').port}/page/pictures"
    async with aiohttp.ClientSession() as browser, browser.post(url, json={}) as answer:
        return await answer.json()


@pytest.mark.parametrize("access", ["", "device", "fleet"])
async def test_pictures_go_only_where_their_owner_allows(tmp_path, video, monkeypatch, access):
    monkeypatch.setattr(device_pictures, "POLL_S", 0.05)
    monkeypatch.setattr(device_pictures, "SEND_S", 0.1)
    monkeypatch.setattr(device_pictures, "HOLD_S", 0.1)

    async with fleet(tmp_path, video, access) as (shop, desk, heard):
        seen = lambda: desk.world.snapshot().all_readings.get(("shop", "door"))  # noqa: E731 - a condition
        await until(seen, "a reading of the camera")
        if not access:
            assert await get(shop, "/pictures/door") == (404, b"the")
            assert not (tmp_path / "shop" / "pictures").exists()
            assert await listed(shop) == {"cameras": [], "kept": []}
            assert shop._parts.get("pictures") is None  # so nothing can be published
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
