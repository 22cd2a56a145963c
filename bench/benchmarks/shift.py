"""`shift`: do robots with the recommended file get through a shift? Whole devices drive among recorded people.

`--only` chooses among the rows `aisles`, `cmc1`, `forum` and `pets` (`bench/shift/scenes.py`), and `--seconds` changes
their length. All but the first need `--data`: a folder that has, at any depth, `cmc1/` in the format of `floor`,
`forum.csv.gz` with the columns `id,frame,x,y`, or `pets_truth.csv` and `pets_ssd.csv` in the format of `tracker`.

The checker of the closed loop watches each robot, and each of its findings is a problem. A standstill is followed by a
release. Recorded people do not step aside, so even a twin that knows the truth has contacts.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import BenchFailed
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.shift.scenes import SCENES

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["run"]

QUICK_S: Final = 10


async def run(
    *,
    quick: bool = False,
    only: list[str] | None = None,
    data: Path | None = None,
    seconds: float | None = None,
    seed: int = 0,
) -> BenchResult:
    """Run each row. Raises BenchFailed."""
    rows = only or (list(SCENES) if data else ["aisles"])
    if unknown := [row for row in rows if row not in SCENES]:
        raise BenchFailed(f"there is no row {unknown[0]}; choose from {', '.join(SCENES)}")
    if seconds is not None and not seconds > 0:
        raise BenchFailed("--seconds must be above 0")
    result, folder = BenchResult("shift"), str(data) if data else None
    for row in in_parts(rows):
        outcome = await _in_rig(
            row=row, data=folder, seconds=QUICK_S if quick else seconds, seed=seed
        )
        result.add(row, **outcome["figures"])
        result.problems += [f"{row} at {finding}" for finding in outcome["findings"]]
    return result


async def _in_rig(**options: object) -> dict[str, Any]:
    command = sys.executable, "-m", "bench.shift.rig", json.dumps(options)
    child = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        output, _ = await child.communicate()
    finally:
        if child.returncode is None:
            child.send_signal(signal.SIGINT)  # so that it deletes its devices' folders
            await child.wait()
    outcome: dict[str, Any] = (
        {"problem": "the rig has failed; the reason is above"}
        if child.returncode
        else json.loads(output)
    )
    if "problem" in outcome:
        raise BenchFailed(outcome["problem"])
    return outcome
