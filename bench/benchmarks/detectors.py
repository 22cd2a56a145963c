"""`detectors`: compares a camera's published detector with the same file as its `model`, in time and memory.

The two kinds of device run in turns, as `flockmq run` starts them. Each examines every frame of a small video with a
model as large as YOLOX-Tiny. The time for a frame is the CPU time of all the device's processes. Memory covers them
too, and counts each page once. The published detector is measured in the run that has received and tried it.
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

SIZE: Final = (640, 480)
FPS: Final = 5
ROUNDS: Final = 4
WARM_UP_FRAMES: Final = 5
FRAMES: Final = 30
DELIVER_S: Final = 90.0
FLOCKMQ: Final = (sys.executable, "-P", "-m", "flockmq")
_CONFIG: Final = """\
device = "rover"
site = "town"

[broker]
port = {port}

[[sensor]]
name = "front"
source = "{folder}/film.mp4"
rest_ms = 0
"""
_KEYS: Final = {
    "file": 'model = "{folder}/detector.onnx"\nformat = "yolox"\n',
    "published": 'detector = "detect"\nunsigned = true\n',
}


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure both kinds of device in turns."""
    del only  # the result is their ratio
    result = BenchResult("detectors")
    times_ms: dict[str, list[float]] = {name: [] for name in _KEYS}
    memories_mb: dict[str, list[float]] = {name: [] for name in _KEYS}
    async with Processes(timed=False) as processes:
        folder = processes.path
        write_film(folder / "film.mp4", SIZE, FPS)
        (folder / "detector.onnx").write_bytes(detector_file())
        await _command(
            folder,
            "model pack detector.onnx --name detect --version 1 --task objects --format yolox -o package",
        )
        for name in in_parts([*_KEYS] * (1 if quick else ROUNDS)):
            time_ms, memory_mb = await _measure(processes, name, 3 if quick else FRAMES)
            times_ms[name].append(time_ms)
            memories_mb[name].append(memory_mb)
            await processes.clear()
    for name in _KEYS:
        result.add(name, frame_cpu_ms=median(times_ms[name]), memory_mb=median(memories_mb[name]))
    for ratio, figures in ("time_over_file", times_ms), ("memory_over_file", memories_mb):
        result.ratios[ratio] = median(figures["published"]) / median(figures["file"])
    return result


async def _measure(processes: Processes, name: str, frames: int) -> tuple[float, float]:
    """Return the CPU time for a frame in ms, and the memory in MB, of a new device. Raises BenchFailed."""
    port, config = free_port(), processes.directory("device") / "device.toml"
    config.write_text((_CONFIG + _KEYS[name]).format(port=port, folder=processes.path))
    pid = await processes.start_program("device", [*FLOCKMQ, "run", "--config", str(config)], port)
    if name == "published":
        await _command(processes.path, f"model publish package --port {port}")
    try:
        async with asyncio.timeout(DELIVER_S), aiomqtt.Client("127.0.0.1", port) as client:
            await client.subscribe("flock/v1/town/sensor/rover/front")
            for _ in range(WARM_UP_FRAMES):
                await anext(client.messages)
            before_s = processes.cpu_s()
            for _ in range(frames):
                await anext(client.messages)
            taken_s = processes.cpu_s() - before_s
    except TimeoutError:
        raise BenchFailed(f"the camera with the {name} detector delivers too few frames") from None
    return 1000 * taken_s / frames, memory_of(family({pid})[pid]).all_mb


async def _command(folder: Path, words: str) -> None:
    """Run a command of flockmq in a folder. Raises BenchFailed."""
    process = await asyncio.create_subprocess_exec(
        *FLOCKMQ,
        *words.split(),
        cwd=folder,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    printed, _ = await process.communicate()
    if process.returncode:
        raise BenchFailed(f"flockmq {words}: {printed.decode()}")
