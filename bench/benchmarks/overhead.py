"""`overhead`: compares what the links carry with the ideal of one copy per other device.

`tree_copies` counts transmissions of bundles. `tree_bytes` is every byte on every link (headers, announcements, digests
and pings included) over the payload bytes of the ideal. `flood_copies` is the same count for urgent topics, which are
sent over every link at once. Without knowing who has a message already, a graph with E links and N devices cannot do
better than (2E - (N - 1)) / (N - 1).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.fleets.device_fleet import Fleet, scale_free

__all__ = ["run"]

SIZE_BYTES: Final = 1024
TREE_TOPIC: Final = "bench/{}"
FLOOD_TOPIC: Final = "flock/v1/city/obstacle/{}/bench"


@dataclass(frozen=True, slots=True)
class OverheadPlan:
    """The fleet's size and graphs, and the traffic's rate and duration."""

    devices: int = 24
    links: tuple[int, ...] = (2, 6)
    rate: float = 100
    warm_up_s: float = 5.0
    seconds: float = 15.0


QUICK: Final = OverheadPlan(devices=5, links=(2,), rate=20, warm_up_s=0.5, seconds=0.5)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure both lanes on each graph; the ratios are those of the worst graph."""
    del only  # one system
    plan = QUICK if quick else OverheadPlan()
    result = BenchResult("overhead")
    for links in in_parts(plan.links):
        edges = scale_free(plan.devices, links)
        others = plan.devices - 1
        async with Processes() as processes:
            fleet = await Fleet.start(processes, plan.devices, edges)
            for lane, topic in (("tree", TREE_TOPIC), ("flood", FLOOD_TOPIC)):
                await fleet.traffic(
                    rate=plan.rate, seconds=plan.warm_up_s, size_bytes=SIZE_BYTES, topic=topic
                )
                before = await fleet.carried()
                sent = await fleet.traffic(
                    rate=plan.rate, seconds=plan.seconds, size_bytes=SIZE_BYTES, topic=topic
                )
                after = await fleet.carried()
                ideal = len(sent.published) * others
                copies = (after[1] - before[1]) / ideal
                size = (after[0] - before[0]) / (ideal * SIZE_BYTES)
                name = f"{lane}, m = {links}"
                bound = (2 * len(edges) - others) / others
                result.add(name, copies=copies, bytes_over_ideal=size, delivered=sent.delivered)
                _worst(result, f"{lane}_copies", copies)
                if lane == "tree":
                    _worst(result, "tree_bytes", size)
                else:
                    result.add(name, copies_bound=bound)
                    result.ratios[f"flood_copies_bound_m{links}"] = bound
                    result.ratios[f"flood_copies_m{links}"] = copies
                    _worst(result, "flood_over_bound", copies / bound)
                if sent.delivered < 1:
                    result.problems.append(f"{name}: {sent.delivered:.4f} delivered")
    return result


def _worst(result: BenchResult, figure: str, value: float) -> None:
    known = result.ratios.get(figure)
    result.ratios[figure] = max(value, known) if isinstance(known, float) else value
