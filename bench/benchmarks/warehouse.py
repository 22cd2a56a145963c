"""`warehouse`: counts what one whole device does in a hall, on virtual time (`bench/warehouse/`).

A busy machine does not change the counts. `--only` chooses rows, `--seconds` the length of the window, and `--out FILE`
appends the bytecodes a second of each function to a file.

| row | measures |
|---|---|
| `robot-N`, `camera-N` | that device among N observers. The robot has a tracker, a model and a command |
| `shelves-N` | a robot with the recommended file of `docs/guide/robot.toml`, between shelves |
| `uplink-N`, `udp-N` | the robot's commands when its busiest link dies, or its datagrams are blocked |
| `disk` | what a lone device writes with one new person a second |
| `scan-model`, `scan-curve` | the bytecodes between a scan and its command, on a camera, a relay and a robot |

Among more than ten observers, the others are stand-ins, unless the row's name ends in `-whole`. Stand-ins are real
nodes with an imitated agent, of which only the device's neighbours get the hall's traffic. The robot with a model also
has a camera that shows it somebody new ten times a second.

`disk_gb_day` is the kernel's count of dirtied pages, so the temporary folder must be on a real disk. In rows other than
`disk` it covers only the window; give `--seconds 60` to include a checkpoint. Unlike the other counts, it
rises on a busy machine, since a page counts again after each writeback. One page a second is 0.35 GB a day.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from bench.common.result import BenchResult
from bench.warehouse.rows import SECONDS, measure_rows

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["run"]

ROWS: Final = (
    "robot-5",
    "robot-100",
    "camera-100",
    "shelves-25",
    "uplink-10",
    "udp-10",
    "disk",
    "scan-model",
    "scan-curve",
)
QUICK_ROWS: Final = ("robot-11",)
RATIOS: Final = {
    "packets_in_100_s": ("robot-100", "packets_in_s"),
    "packets_out_100_s": ("robot-100", "packets_out_s"),
    "robots_per_access_point": ("robot-100", "robots_per_access_point"),
    "disk_gb_day": ("disk", "disk_gb_day"),
    "uplink_gap_ms": ("uplink-10", "gap_ms"),
    "udp_gap_ms": ("udp-10", "gap_ms"),
    "camera_bytecodes": ("scan-model", "camera_bytecodes"),
    "relay_bytecodes": ("scan-model", "relay_bytecodes"),
    "model_bytecodes": ("scan-model", "robot_bytecodes"),
    "curve_bytecodes": ("scan-curve", "robot_bytecodes"),
}
"""By figure that has a target: its row, and its name there."""


async def run(
    *,
    quick: bool = False,
    only: list[str] | None = None,
    seconds: float = SECONDS,
    out: Path | None = None,
) -> BenchResult:
    """Measure all rows, or those in `only`."""
    result, names = BenchResult("warehouse"), only or list(QUICK_ROWS if quick else ROWS)
    await measure_rows(result, names, 1 if quick else seconds, timed=False, out=out)
    for ratio, (row, figure) in RATIOS.items():
        if row in result.systems:
            result.ratios[ratio] = result.systems[row][figure]
    return result
