"""A device with a camera, and its neighbour."""

import contextlib

import cv2

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
    SensorConfig,
)
from tests.features.cameras.scripted import DETECTOR, RED, scene

JPEG = b"\xff\xd8\xff"
PROXY = "flock.example.org"


def _video(tmp_path):
    """Return the path of a short video with a red thing."""
    path = tmp_path / "yard.avi"
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter.fourcc(*"MJPG"), 20, (640, 320))
    for _ in range(40):
        writer.write(cv2.cvtColor(cv2.resize(scene((1, 1, RED)), (640, 320)), cv2.COLOR_RGB2BGR))
    writer.release()
    return path


@contextlib.asynccontextmanager
async def fleet(tmp_path, access, floor_table=None, **more):
    """Start a device with a camera and its neighbour, which collects all messages with a picture."""
    options = {"source": str(_video(tmp_path)), "model": str(DETECTOR), "frames_min": 1} | more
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
        floor=floor_table,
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


def address_of(device):
    """Return the address of a device's page."""
    return f"http://127.0.0.1:{device._parts.require(HttpPart).port}"
