"""`pilot`: the time from a camera's picture to the result of a model that steers a car.

A device of a swarm plays a film of 640 x 480 at 20 frames a second, and a plain loop (`bench/cameras/plain_pilot.py`)
plays the same film. Both run a pilot of 160 x 120 in one thread. They take turns, and the device's processes are
suspended during those of the loop.

Both times begin when OpenCV has grabbed a frame. The device's ends with its result, whose `latency_ms` states it. A
further figure ends when an MQTT client has that result, which the plain loop has no need of.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from statistics import median
from typing import TYPE_CHECKING, Final

import aiomqtt

from bench.cameras.film import FRAMES, write_film
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.procfs import family
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.pilot_file import pilot_file

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["run"]

FRAMES_PER_S: Final = 20
TURNS: Final = 10
WARM_UP_FRAMES: Final = 5
"""The frames at the start of each turn that do not count."""
WAIT_S: Final = 120.0
FLOCKMQ: Final = (sys.executable, "-P", "-m", "flockmq")
SETTINGS: Final = f"""[model]
name = "drive"
unsigned = true
inputs.image = {{ camera = "track.mp4", frames_per_s = {FRAMES_PER_S} }}
"""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure a pilot of floats, and a quantised one."""
    result = BenchResult("pilot")
    async with Processes(timed=False) as processes:
        for kind in in_parts(("float32", "int8")):
            if only and kind not in only:
                continue
            turns, frames = (1, 2 * WARM_UP_FRAMES) if quick else (TURNS, FRAMES)
            ours, at_client, plain = await _medians_ms(processes, kind, turns, frames)
            result.add(kind, device_ms=ours, at_client_ms=at_client, plain_ms=plain)
            result.ratios[f"{kind}_over_plain"] = ours / plain
            await processes.clear()
    return result


async def _medians_ms(
    processes: Processes, kind: str, turns: int, frames: int
) -> tuple[float, float, float]:
    """Return the median time until the device's result, until its client has that, and until the plain loop's."""
    folder = processes.directory(kind)
    film, model = folder / "track.mp4", folder / "drive-1.tflite"
    write_film(film, (640, 480), FRAMES_PER_S)
    model.write_bytes(pilot_file(is_quantised=kind == "int8"))
    pid, port = await _start_car(processes, folder)
    loop = await processes.start_role(
        "plain", "bench.cameras.plain_pilot:PlainPilot", film=str(film), model=str(model)
    )
    device: list[tuple[float, float]] = []
    plain: list[float] = []
    for _ in range(turns):
        device += (await _device_ms(port, frames))[WARM_UP_FRAMES:]
        members = family({pid})[pid]
        try:
            for member in members:
                os.kill(member, signal.SIGSTOP)
            plain += (await loop.ask("latencies_ms", frames=frames))[WARM_UP_FRAMES:]
        finally:
            for member in members:
                os.kill(member, signal.SIGCONT)
    ours, at_client = zip(*device, strict=True)
    return median(ours), median(at_client), median(plain)


async def _start_car(processes: Processes, folder: Path) -> tuple[int, int]:
    """Start a device with a swarm's folder, and publish its pilot. Return its process id and its port."""
    port, config = free_port(), folder / "device.toml"
    (folder / "rover.toml").write_text(SETTINGS)
    (folder / "drive-1.toml").write_text("mean = 0\ndeviation = 255\n")
    config.write_text(f'device = "car"\nswarm = "."\nstate = "state"\n[broker]\nport = {port}\n')
    pid = await processes.start_program("car", [*FLOCKMQ, "run", "--config", str(config)], port)
    publishing = await asyncio.create_subprocess_exec(
        *FLOCKMQ, "swarm", "publish", folder, "--port", str(port), "--wait-for", "1",
        stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    _, errors = await publishing.communicate()
    if publishing.returncode:
        raise BenchFailed(f"the pilot is not published: {errors.decode().strip()}")
    return pid, port


async def _device_ms(port: int, frames: int) -> list[tuple[float, float]]:
    """Return the time from each frame to its result, and to that result's arrival here. Raises BenchFailed."""
    latencies = []
    try:
        async with asyncio.timeout(WAIT_S), aiomqtt.Client("127.0.0.1", port) as client:
            await client.subscribe("flock/v1/+/inference/car/drive")
            for _ in range(frames):
                payload, arrived_s = (await anext(client.messages)).payload, time.monotonic()
                result = json.loads(payload)
                latencies.append((result["latency_ms"], 1_000 * (arrived_s - result["tick_s"])))
    except TimeoutError:
        raise BenchFailed("the pilot gives no results") from None
    return latencies
