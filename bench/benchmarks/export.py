"""`export`: the size of a drive's export, the time to write it and to load it in Python, and the memory to write it.

The drives have frames of 160 x 120, and a joystick's reading before each. `arrays` is a .npz file of 5,000 unscaled
frames, and `arrays-long` has ten times as many. `json` has the 5,000 frames as JSON lines, scaled to 0..1. The time to
write includes the start of `flockmq`. The files take up to 10 GB, and are read from the page cache.
"""

from __future__ import annotations

import asyncio
import time
from importlib.util import find_spec
from typing import Final

from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.drive_recording import HEIGHT, LABEL, SETTINGS, WIDTH, write_drive

__all__ = ["run"]

FRAMES: Final = 5_000
QUICK_FRAMES: Final = 10
LONGER: Final = 10
STEPS: Final = "bench.models.export_steps"
ROWS: Final = {
    "arrays": (1, "drive.npz", []),
    "arrays-long": (LONGER, "drive.npz", []),
    "json": (1, "inputs.jsonl", ["--mean", "0", "--deviation", "255"]),
}
"""For each row: its length as a multiple of FRAMES, its file, and its options."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each export."""
    result = BenchResult("export")
    has_arrays = find_spec("flockmq.cli.commands.model.run_files") is not None
    rows: dict[str, dict[str, float]] = {}
    for name in in_parts(name for name in only or ROWS if has_arrays or name == "json"):
        length, file, options = ROWS[name]
        frames = length * (QUICK_FRAMES if quick else FRAMES)
        rows[name] = figures = await _measure(frames, file, options)
        if (exported := figures.pop("rows")) != frames:
            result.problems.append(f"{name} has {exported} of {frames} frames")
        result.add(name, **figures)
    if arrays := rows.get("arrays"):
        result.ratios["size_over_pixels"] = arrays["size_over_pixels"]
        if lines := rows.get("json"):
            result.ratios["time_over_json"] = arrays["total_s"] / lines["total_s"]
        if long := rows.get("arrays-long"):
            result.ratios["long_time_per_frame"] = long["total_s"] / LONGER / arrays["total_s"]
            result.ratios["long_peak_mb"] = long["peak_mb"]
    return result


async def _measure(frames: int, file: str, options: list[str]) -> dict[str, float]:
    async with Processes(timed=False) as processes:
        folder = processes.directory("drive")
        recording, config, out = folder / "drive.jsonl", folder / "device.toml", folder / file
        config.write_text(SETTINGS)
        await asyncio.to_thread(write_drive, recording, frames)
        command = ["model", "try", recording, "--config", config, "--out", out, "--label", LABEL]
        began_s = time.perf_counter()
        written = await processes.run_module(STEPS, command=[*map(str, command), *options])
        write_s = time.perf_counter() - began_s
        loaded = await processes.run_module(STEPS, load=str(out))
        size_bytes = out.stat().st_size
    return {
        "size_mb": size_bytes / 1e6,
        "size_over_pixels": size_bytes / (frames * HEIGHT * WIDTH * 3),
        "write_s": write_s,
        **loaded,
        "total_s": write_s + loaded["load_s"],
        **written,
    }
