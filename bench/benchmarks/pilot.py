"""`pilot`: the time from a camera's picture to the result of a model that steers a car.

A device of a swarm plays a film of 640 x 480 at 20 frames a second, and a plain loop (`bench/cameras/plain_pilot.py`)
plays the same film. Both run a pilot of 160 x 120 in one thread. They take turns, and the device's processes are
suspended during those of the loop.

Both times begin when OpenCV has grabbed a frame. The device's ends with its result, whose `latency_ms` states it. A
further figure ends when an MQTT client has that result, which the plain loop has no need of.

The row `recorded` runs the pilot of floats in turns with and without `flockmq messages record --pictures --jpeg`. The
recorder runs on the same machine, behind a proxy that counts the bytes of both directions.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import asynccontextmanager, suppress
from statistics import median
from typing import TYPE_CHECKING, Final

import aiomqtt

from bench.cameras.film import FRAMES, write_film
from bench.common.processes import BenchFailed, Processes, free_port, run_flockmq
from bench.common.procfs import family
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.common.tcp_proxy import TcpProxy
from bench.models.pilot_file import pilot_file

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

__all__ = ["run"]

PICTURE_TOPIC: Final = "local/flockmq/picture"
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
    """Measure a pilot of floats, a quantised one, and the first while it is recorded."""
    result = BenchResult("pilot")
    async with Processes(timed=False) as processes:
        for kind in in_parts(("float32", "int8")):
            if only and kind not in only:
                continue
            ours, at_client, plain = await _medians_ms(processes, kind, *_rounds(quick=quick))
            result.add(kind, device_ms=ours, at_client_ms=at_client, plain_ms=plain)
            result.ratios[f"{kind}_over_plain"] = ours / plain
            await processes.clear()
        if not only or "recorded" in only:
            await _measure_recording(processes, result, *_rounds(quick=quick))
    return result


def _rounds(*, quick: bool) -> tuple[int, int]:
    """Return the number of turns, and of frames in each."""
    return (1, 2 * WARM_UP_FRAMES) if quick else (TURNS, FRAMES)


def _write_files(folder: Path, kind: str) -> tuple[Path, Path]:
    """Write the film and the pilot, and return their paths."""
    film, model = folder / "track.mp4", folder / "drive-1.tflite"
    write_film(film, (640, 480), FRAMES_PER_S)
    model.write_bytes(pilot_file(is_quantised=kind == "int8"))
    return film, model


async def _measure_recording(
    processes: Processes, result: BenchResult, turns: int, frames: int
) -> None:
    """Add the pilot's latency with and without a recorder, and that recorder's traffic."""
    folder = processes.directory("recorded")
    _write_files(folder, "float32")
    _, port = await _start_car(processes, folder)
    await run_flockmq("swarm", "go", "--port", str(port))
    link = TcpProxy(port)
    await link.start()
    alone: list[tuple[float, float]] = []
    recorded: list[tuple[float, float]] = []
    bits_per_s = []
    try:
        for turn in range(turns):
            alone += (await _device_ms(port, frames))[WARM_UP_FRAMES:]
            async with _recording(link.port, folder / f"drive-{turn}.jsonl", result.problems):
                before_bytes, before_s = link.carried_bytes, time.monotonic()
                recorded += (await _device_ms(port, frames))[WARM_UP_FRAMES:]
                bits_per_s.append(
                    8 * (link.carried_bytes - before_bytes) / (time.monotonic() - before_s)
                )
    finally:
        await link.close()
    alone_ms, recorded_ms = (median(ms for ms, _ in each) for each in (alone, recorded))
    result.add("recorded", device_ms=recorded_ms, alone_ms=alone_ms)
    result.ratios["recorded_over_alone"] = recorded_ms / alone_ms
    result.ratios["recorder_mbit_per_s"] = median(bits_per_s) / 1e6


@asynccontextmanager
async def _recording(port: int, path: Path, problems: list[str]) -> AsyncIterator[None]:
    """Record JPEG frames, and add the recorder's warnings to `problems`. Raises BenchFailed."""
    recorder = await asyncio.create_subprocess_exec(
        *FLOCKMQ, "messages", "record", path, "--port", str(port), "--pictures", "--jpeg",
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    try:
        async with asyncio.timeout(WAIT_S):
            while recorder.returncode is None and not _has_frames(path):  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.1)
        yield
    except TimeoutError:
        raise BenchFailed("the recorder gets no frames") from None
    finally:
        with suppress(ProcessLookupError):
            recorder.terminate()
        said = (await recorder.communicate())[0].decode()
    if recorder.returncode:
        raise BenchFailed(f"the recorder has failed: {said.strip()}")
    problems += [line for line in said.splitlines() if line.startswith("warning")]


def _has_frames(path: Path) -> bool:
    return path.exists() and PICTURE_TOPIC in path.read_text()


async def _medians_ms(
    processes: Processes, kind: str, turns: int, frames: int
) -> tuple[float, float, float]:
    """Return the median time until the device's result, until its client has that, and until the plain loop's."""
    folder = processes.directory(kind)
    film, model = _write_files(folder, kind)
    pid, port = await _start_car(processes, folder)
    loop = await processes.start_role(
        "plain", "bench.cameras.plain_pilot:PlainPilot", film=str(film), model=str(model)
    )
    device: list[tuple[float, float]] = []
    plain: list[float] = []
    for _ in range(turns):
        await run_flockmq("swarm", "go", "--port", str(port))  # or the car waits after its freeze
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
