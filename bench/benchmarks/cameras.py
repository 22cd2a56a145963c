"""`cameras`: compares a device's memory with one camera and with four that share a detection model.

The devices are started as `flockmq run` does. Each camera reads the same video of 1920 x 1080 pixels; the model is as
large as YOLOX-Tiny. The figure covers all processes of a device, counts each page once, and is read when all cameras
deliver. Each camera adds the frames that its decoder holds, and one frame in which OpenCV converts colours.
"""

from __future__ import annotations

import asyncio
import sys
from statistics import median
from typing import TYPE_CHECKING, Final

import aiomqtt

from bench.cameras.film import write_film
from bench.common.memory import memory_of
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.procfs import family
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.detector_file import detector_file

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["run"]

SIZE: Final = (1920, 1080)
FPS: Final = 15
DELIVER_S: Final = 60.0
SAMPLES: Final = 21
_CONFIG: Final = """\
device = "shop"
site = "town"
state = "{state}"

[broker]
port = {port}
"""
_CAMERA: Final = """
[[sensor]]
name = "door-{number}"
factory = "flockmq_agent.sensors.camera.sensor:make"
options = {{ source = "{film}", model = "{model}", format = "yolox" }}
"""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure a device with one camera, then one with four."""
    del only  # one system
    result = BenchResult("cameras")
    found = {}
    async with Processes(timed=False) as processes:
        film, model = processes.path / "door.mp4", processes.path / "detector.onnx"
        write_film(film, SIZE, FPS)
        model.write_bytes(detector_file())
        for cameras in in_parts((1, 4)):
            found[cameras], workers = await _measure(processes, cameras, film, model, quick=quick)
            name = f"{cameras} camera{'s' if cameras > 1 else ''}"
            result.add(name, memory_mb=found[cameras], processes=workers)
            await processes.clear()
    result.ratios["four_over_one"] = found[4] / found[1]
    return result


async def _measure(
    processes: Processes, cameras: int, film: Path, model: Path, *, quick: bool
) -> tuple[float, int]:
    """Return the memory of a device in MB, and the number of its processes."""
    port, directory = free_port(), processes.directory("device")
    config = directory / "device.toml"
    text = _CONFIG.format(state=directory / "state", port=port)
    for number in range(cameras):
        text += _CAMERA.format(number=number, film=film, model=model)
    config.write_text(text)
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
    pid = await processes.start_program("device", command, port)
    await _wait_for_readings(port, cameras)
    samples, every = [], family({pid})[pid]
    for _ in range(1 if quick else SAMPLES):
        await asyncio.sleep(0.1)
        samples.append(memory_of(every).all_mb)
    return median(samples), len(every)


async def _wait_for_readings(port: int, cameras: int) -> None:
    """Return when each camera has delivered. Raises BenchFailed."""
    heard: set[str] = set()
    try:
        async with asyncio.timeout(DELIVER_S), aiomqtt.Client("127.0.0.1", port) as client:
            await client.subscribe("flock/v1/town/sensor/shop/+")
            async for message in client.messages:
                heard.add(str(message.topic))
                if len(heard) == cameras:
                    return
    except TimeoutError:
        raise BenchFailed(f"{len(heard)} of {cameras} cameras deliver") from None
