"""`board`: measures the CPU time that a robot takes on this machine, and says which hall the machine carries.

It runs the rows of `warehouse`, but the clock advances by the CPU time of the measured device. So one core is enough,
however slowly it runs the rest of the hall. The latency runs from a report with a newcomer to the command at an MQTT
client. It includes the wait for the device's other work, but neither the network nor the model's own time.
"""

from __future__ import annotations

from typing import Final

from bench.common.figures import ratio
from bench.common.result import BenchResult
from bench.warehouse.rows import SECONDS, Row, measure_rows

__all__ = ["run"]

ROWS: Final = ("robot-5", "robot-25", "robot-100")
CPU_PERCENT_MAX: Final = 50
"""A hall is carried while the robot takes at most this much of one core.

On real time it takes about half as much again, for waking up and for its threads. The rest is room for bursts.
"""


async def run(
    *, quick: bool = False, only: list[str] | None = None, seconds: float = SECONDS
) -> BenchResult:
    """Measure all rows, or those in `only`."""
    result, names = BenchResult("board"), only or list(ROWS[:1] if quick else ROWS)
    await measure_rows(result, names, 1 if quick else seconds, timed=True)

    def figure(row: str, name: str) -> float | None:
        value = result.systems.get(row, {}).get(name)
        return value if isinstance(value, float) else None

    if slower := ratio(figure("robot-100", "p50_ms"), figure("robot-5", "p50_ms")):
        result.ratios["p50_100_vs_5"] = slower
    carried = [
        Row.parse(name).size
        for name in names
        if (percent := figure(name, "cpu_percent"))
        and percent <= CPU_PERCENT_MAX
        and not any(each.startswith(f"{name}:") for each in result.problems)
    ]
    result.ratios["observers_carried"] = max(carried, default="none of these halls")
    return result
