"""The demo and the camera of docs/features/junctions.md work."""

import asyncio
import re
import shutil

import pytest

from flockmq.device import Device
from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.project.docs.pages import blocks, commands, running_on
from tests.support.networks import two_machines
from tests.support.paths import DATA, ROOT
from tests.support.program import output_of, poll_until
from tests.support.waiting import until

PAGE = "docs/features/junctions.md"


@pytest.mark.long
@needs_mosquitto
@pytest.mark.demo
def test_looking_inside_the_demo(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    vehicles, subscribe, publish, find, with_tls, check = commands(PAGE)
    demo = check.replace("30", "600") + " --calm --speed 1"
    with two_machines(tmp_path) as (machine, _), running_on(machine, demo) as printed:
        poll_until(printed, lambda text: "5 devices are connected" in text)
        line = machine.shell(f"{vehicles} -C 1")
        assert re.match(r"flock/v1/city/obstacle/j-\d-\d/veh\d+ \{\"kind\":\"vehicle\"", line)
        assert machine.shell(f"{publish} -r; {subscribe} -C 1") == "home/lamp on\n"
        status = machine.shell(f"{find.replace('/tmp', '$TMPDIR')}; {with_tls} -C 1")
        assert status.startswith("flock/v1/city/status/j-")
        world, messages = re.findall(r"`(flockmq (?:sub|status)[^`]*)`", (ROOT / PAGE).read_text())
        assert machine.shell(world).strip()
        assert machine.shell(f"{messages} -C 1").strip()


async def test_camera_at_a_road_junction_feeds_the_forecaster(tmp_path, monkeypatch):
    pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    from tests.features.cameras.figures import film  # noqa: PLC0415 - it needs OpenCV

    monkeypatch.chdir(tmp_path)
    text = blocks(PAGE, "With a camera")[0].text.replace("source = 0", 'source = "street.avi"')
    (tmp_path / "device.toml").write_text(f"{text}\n[broker]\nport = 0\n")
    (tmp_path / "coco_labels.txt").write_text("person\ncar\ntruck\nbus\nmotorcycle\nbicycle")
    shutil.copy(DATA / "models" / "detector.tflite", re.search(r'"(\S+\.tflite)"', text)[1])
    film("street.avi", [None] * 20)
    (publish,) = re.findall(r"`flockmq (model publish \S+)`", (ROOT / PAGE).read_text())

    async with Device(tmp_path / "device.toml") as device:
        await asyncio.to_thread(output_of, *publish.split(), "-p", device.port)
        results = device.world.snapshot
        await until(lambda: ("crossing", "forecaster") in results().inferences, "a forecast")
        assert len(results().inferences["crossing", "forecaster"].message.forecast) == 4
