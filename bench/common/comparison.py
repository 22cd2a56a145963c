"""`--against FOLDER`: runs a benchmark in turns with this checkout's flockmq and with another's, and compares them.

Both runs use this checkout's benchmarks, and the libraries of this Python.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from bench.common.checkouts import ROOT, VARIABLE, import_path
from bench.common.figures import median
from bench.common.processes import BenchFailed
from bench.common.progress import progress
from bench.common.result import BenchResult, Figure

__all__ = ["compare"]


async def compare(name: str, arguments: list[str], other: Path, rounds: int) -> BenchResult:
    """Return each system's medians in both checkouts, and this checkout's over the other's."""
    if not (other / "broker/flockmq_broker").is_dir():
        raise BenchFailed(f"{other} is not a checkout of flockmq: it has no broker/flockmq_broker")
    if rounds < 1:
        raise BenchFailed("--rounds must be at least 1")
    checkouts = {"this": ROOT, "other": Path.cwd() / other}
    runs: dict[str, list[dict[str, Any]]] = {side: [] for side in checkouts}
    for number in range(rounds):
        for side in list(checkouts)[:: -1 if number % 2 else 1]:
            progress(f"round {number + 1} of {rounds}: {checkouts[side]}")
            runs[side].append(await _run([name, *arguments], checkouts[side]))
    result = BenchResult(name, runs=runs["this"])
    for system in runs["this"][0]["systems"]:
        ours, theirs = (
            _medians([run["systems"].get(system, {}) for run in runs[side]]) for side in runs
        )
        result.add(system, **ours)
        result.add(f"{system}, other", **theirs)
        result.add(f"{system}, ratio", **_ratios(ours, theirs))
    ours, theirs = (_medians([run["ratios"] for run in runs[side]]) for side in runs)
    result.ratios = ours | {f"{key}, other": value for key, value in theirs.items()}
    result.problems = list(dict.fromkeys(each for run in runs["this"] for each in run["problems"]))
    for problem in dict.fromkeys(each for run in runs["other"] for each in run["problems"]):
        progress(f"in the other checkout: {problem}")
    return result


async def _run(arguments: list[str], checkout: Path) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="flockmq-bench-") as folder:
        _link_benchmarks(Path(folder))
        path = os.pathsep.join(map(str, import_path(checkout, Path(folder))))
        child = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "bench", *arguments, "--json"),
            stdout=asyncio.subprocess.PIPE,
            env=os.environ | {"PYTHONPATH": path, VARIABLE: str(checkout)},
            start_new_session=True,
        )
        try:
            output, _ = await child.communicate()
        finally:
            if child.returncode is None:
                child.terminate()
                await child.wait()
    if not output:
        raise BenchFailed(f"it has failed in {checkout}; the reason is above")
    return dict(json.loads(output))


def _link_benchmarks(folder: Path) -> None:
    """Make the benchmarks importable from a folder that has no `flockmq` beside them, as their checkout has."""
    for package in ("bench", "sim", "tools"):
        (folder / package).symlink_to(ROOT / package)


def _medians(rows: list[dict[str, Figure]]) -> dict[str, Figure]:
    medians: dict[str, Figure] = {}
    for key, first in rows[0].items():
        numbers = [value for row in rows if isinstance(value := row.get(key), int | float)]
        medians[key] = median(numbers) if numbers else first
    return medians


def _ratios(ours: dict[str, Figure], theirs: dict[str, Figure]) -> dict[str, Figure]:
    return {
        key: value / other
        for key, value in ours.items()
        if isinstance(value, int | float)
        and isinstance(other := theirs.get(key), int | float)
        and other
    }
