"""Names the rows of `warehouse` and `board`, and measures each in a process of its own (`measure.py`)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.result import BenchResult

SIZES: Final = range(5, 251)
WHOLE_MAX: Final = 10
"""In a hall of up to this size, nearly all devices are neighbours, so stand-ins would save nothing."""
SECONDS: Final = 4.0
"""The default window: twice the interval of samples."""
SCANS_PER_S_MIN: Final = 9.5


class Row(NamedTuple):
    """What a row measures."""

    kind: str
    size: int
    is_whole: bool

    @classmethod
    def parse(cls, name: str) -> Row:
        """Return the row of a name. Raises BenchFailed."""
        if name in {"disk", "scan-model", "scan-curve"}:
            return cls(name, 1, is_whole=True)
        found = re.fullmatch(r"(robot|camera|shelves|uplink|udp)-(\d+)(-whole)?", name)
        if not found or int(found[2]) not in SIZES:
            raise BenchFailed(
                f"there is no row {name}; name disk, scan-model, scan-curve, or robot, camera, shelves, uplink or "
                f"udp with {SIZES[0]} to {SIZES[-1]} observers, such as robot-100 or robot-25-whole"
            )
        return cls(found[1], int(found[2]), bool(found[3]) or int(found[2]) <= WHOLE_MAX)


async def measure_rows(
    result: BenchResult, names: list[str], seconds: float, *, timed: bool, out: Path | None = None
) -> None:
    """Add the figures and problems of some rows to a result."""
    rows = {name: Row.parse(name) for name in names}
    if not 0.5 <= seconds <= 300:
        raise BenchFailed("--seconds must be from 0.5 to 300")
    for name, row in in_parts(rows.items()):
        async with Processes() as processes:
            figures = await processes.run_module(
                "bench.warehouse.measure",
                name=name,
                seconds=seconds,
                timed=timed,
                folder=str(processes.path),
                out=out and str(out),
            )
        result.add(name, **figures)
        if figures.get("observers", row.size) < row.size:
            result.problems.append(f"{name}: the device does not know all observers")
        if figures.get("scans_s", SCANS_PER_S_MIN) < SCANS_PER_S_MIN:
            result.problems.append(f"{name}: the device did not keep up with its sensor")
        if figures.get("fallback_ms") or figures.get("unanswered"):
            result.problems.append(f"{name}: the robot fell back, or left reports unanswered")
