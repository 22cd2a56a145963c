"""`frames`: what a camera's frame costs in CPU time, and how late its event is.

The folder of `--data` has `yolox.onnx` and two videos, `busy.*` and `empty.*`. A device reads each at five frames a
second, and a bare loop (`bench/cameras/bare_loop.py`) does the same at the same time.
The device's figure covers all its processes, with tracking, a zone, a line and one MQTT client.

For the latency, a camera sends H.264 over RTSP at five frames a second. The time runs from sending the frame in which
an object appears until a client of a second device has its obstacle event. That model takes almost no time.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from statistics import median
from typing import TYPE_CHECKING, Final

import aiomqtt
import numpy as np
import onnx.parser

from bench.cameras.rtsp import RtspCamera
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.procfs import cpu_s, family
from bench.common.progress import in_parts
from bench.common.result import BenchResult

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.features.cameras.frames import Picture

__all__ = ["run"]

FRAMES_PER_S: Final = 5
WARM_UP_FRAMES: Final = 20
FRAMES: Final = 150
EVENTS: Final = 20
CYCLE: Final = 6
"""The frames from one appearance of the object to the next."""
WAIT_S: Final = 120.0
_COUNTING: Final = """
format = "yolox"
zones.left = [[0, 0], [0.5, 0], [0.5, 1], [0, 1]]
lines.middle = [[0.5, 0], [0.5, 1]]
"""
_AT_ONCE: Final = 'format = "yolo-end2end"\nframes_min = 1\ngone_ms = 0\n'
_LAMP_DETECTOR: Final = """
<ir_version: 8, opset_import: ["": 17]>
lamp (float[1, 3, 64, 64] image) => (float[1, 1, 6] rows)
<float[1, 1, 6] box = {16, 16, 48, 48, 0, 0}, float[6] score = {0, 0, 0, 0, 1, 0}> {
    brightness = ReduceMean<keepdims = 0>(image)
    scored = Mul(brightness, score)
    rows = Add(box, scored)
}
"""
"""A model whose one box has the image's brightness as its score."""


async def run(*, data: Path, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the two videos, and then the stream."""
    result = BenchResult("frames")
    async with Processes(timed=False) as processes:
        for scene in in_parts(("busy", "empty")):
            if only and scene not in only:
                continue
            ours, bare = await _cpu_ms(processes, *_files(data, scene), 10 if quick else FRAMES)
            result.add(scene, device_cpu_ms=ours, bare_cpu_ms=bare)
            result.ratios[f"{scene}_over_bare"] = ours / bare
            await processes.clear()
        if not only or "rtsp" in only:
            late = await _latencies_ms(processes, 2 if quick else EVENTS)
            result.add("rtsp", p50_ms=median(late), max_ms=max(late))
            result.ratios["rtsp_frames_late"] = median(late) / 1_000 * FRAMES_PER_S
    return result


def _files(data: Path, scene: str) -> tuple[Path, Path]:
    """Return the paths of a scene's video and of the model. Raises BenchFailed."""
    video, model = next(data.glob(f"{scene}.*"), None), data / "yolox.onnx"
    if video is None or not model.exists():
        raise BenchFailed(f"{data} needs yolox.onnx and a video {scene}.*")
    return video.absolute(), model.absolute()


async def _cpu_ms(
    processes: Processes, video: Path, model: Path, frames: int
) -> tuple[float, float]:
    """Return the CPU time for a frame, of a device and of the bare loop."""
    pid, port = await _start(processes, "shop", _camera(str(video), model) + _COUNTING)
    bare = await processes.start_role(
        "bare",
        "bench.cameras.bare_loop:BareLoop",
        video=str(video),
        model=str(model),
        frames_per_s=FRAMES_PER_S,
    )
    samples = []
    async with aiomqtt.Client("127.0.0.1", port) as client:
        await client.subscribe("flock/v1/+/sensor/shop/door")
        for readings in (WARM_UP_FRAMES, frames):
            for _ in range(readings):
                await _next_message(client)
            ours, theirs = cpu_s(family({pid})[pid]), cpu_s({bare.pid})
            samples.append(np.array([ours, theirs, await bare.ask("frames")], np.float64))
    ours_s, bare_s, bare_frames = (samples[1] - samples[0]).tolist()
    return 1_000 * ours_s / frames, 1_000 * bare_s / bare_frames


async def _latencies_ms(processes: Processes, events: int) -> list[float]:
    """Return the time from a frame to its event on a second device, for each appearance of an object."""
    model = processes.path / "lamp.onnx"
    model.write_bytes(onnx.parser.parse_model(_LAMP_DETECTOR).SerializeToString())
    late: list[float] = []
    with RtspCamera(_lamp, FRAMES_PER_S) as camera:
        _, shop = await _start(processes, "shop", _camera(camera.address, model) + _AT_ONCE)
        link = f'[[neighbour]]\nname = "shop"\nhost = "127.0.0.1"\nport = {shop}\n'
        _, desk = await _start(processes, "desk", link)
        async with aiomqtt.Client("127.0.0.1", desk) as client:
            await client.subscribe("flock/v1/+/obstacle/shop/+")
            while len(late) < events + 2:
                payload = await _next_message(client)
                if payload and json.loads(payload)["state"] == "present":
                    shown_s = camera.sent_s[max(camera.sent_s) // CYCLE * CYCLE]
                    late.append(1_000 * (time.monotonic() - shown_s))
    return late[2:]  # the first events may be from before the subscription


def _lamp(number: int) -> Picture:
    return np.full((64, 64, 3), 230 if number % CYCLE < CYCLE // 2 else 20, np.uint8)


def _camera(source: str, model: Path) -> str:
    return f'[[sensor]]\nname = "door"\nsource = "{source}"\nmodel = "{model}"\n'


async def _start(processes: Processes, device: str, tables: str) -> tuple[int, int]:
    """Start a device. Return its process id and its port."""
    port, directory = free_port(), processes.directory(device)
    config = directory / "device.toml"
    config.write_text(
        f'device = "{device}"\nstate = "{directory / "state"}"\n[broker]\nport = {port}\n{tables}'
    )
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
    return await processes.start_program(device, command, port), port


async def _next_message(client: aiomqtt.Client) -> bytes:
    """Return the payload of the next message. Raises BenchFailed."""
    try:
        async with asyncio.timeout(WAIT_S):
            return (await anext(client.messages)).payload
    except TimeoutError:
        raise BenchFailed("the camera reports nothing") from None
