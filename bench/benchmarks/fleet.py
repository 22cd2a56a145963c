"""`fleet`: measures how fast a message reaches every device of a fleet.

24 device processes on a scale-free graph publish 100 reliable messages of 1 KB a second in total. The spread of a
message is the time from its publish until the last device has it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from bench.common.figures import percentile
from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.fleets.device_fleet import Fleet, scale_free

__all__ = ["run"]

SIZE_BYTES: Final = 1024
WARM_UP_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Setting:
    """The size, connectivity and load of one fleet."""

    devices: int
    links: int
    rate: float
    seconds: float


SETTINGS: Final = (
    Setting(devices=24, links=2, rate=100, seconds=20),
    Setting(devices=24, links=6, rate=100, seconds=20),
)
QUICK: Final = (Setting(devices=5, links=2, rate=20, seconds=0.5),)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each fleet; `only` selects by name, such as `24 devices, m = 6`."""
    result = BenchResult("fleet")
    delivered, duplicates = 1.0, 0
    for setting in in_parts(QUICK if quick else SETTINGS):
        name = f"{setting.devices} devices, m = {setting.links}"
        if only and name not in only:
            continue
        async with Processes() as processes:
            edges = scale_free(setting.devices, setting.links)
            fleet = await Fleet.start(processes, setting.devices, edges)
            warm_up_s = setting.seconds if quick else WARM_UP_S
            await fleet.traffic(rate=setting.rate, seconds=warm_up_s, size_bytes=SIZE_BYTES)
            cpu_s = processes.cpu_s()
            sent = await fleet.traffic(
                rate=setting.rate, seconds=setting.seconds, size_bytes=SIZE_BYTES
            )
            cpu_s = processes.cpu_s() - cpu_s
        spread = sent.spread_ms()
        mean_ms = sum(spread) / len(spread) if spread else None
        result.add(
            name,
            links=len(edges),
            messages=len(sent.published),
            delivered=sent.delivered,
            duplicates=sent.duplicates,
            mean_spread_ms=mean_ms,
            p99_spread_ms=percentile(spread, 99),
            cpu_cores=cpu_s / setting.seconds,
        )
        if sent.delivered < 1 or sent.duplicates:
            result.problems.append(
                f"{name}: {sent.delivered:.4f} delivered, {sent.duplicates} twice"
            )
        delivered = min(delivered, sent.delivered)
        duplicates += sent.duplicates
        result.ratios[f"mean_spread_ms_m{setting.links}"] = mean_ms
    result.ratios |= {"delivered": delivered, "duplicates": duplicates}
    return result
