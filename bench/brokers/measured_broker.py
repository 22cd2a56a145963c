"""A broker under comparison, with its load generator and its measurements."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Self

from bench.common.figures import median
from flockmq_agent.apps.demo.measure.procfs import cpu_s

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from bench.brokers.brokers import PlainBroker
    from bench.common.processes import Processes, RoleProcess
    from bench.common.result import BenchResult

    StartBroker = Callable[[Processes], Awaitable[PlainBroker | str]]
    """Starts a broker, or returns why it cannot take part."""

__all__ = ["MeasuredBroker"]


@dataclass(slots=True)
class MeasuredBroker:
    """One broker and its figures."""

    name: str
    broker: PlainBroker
    load: RoleProcess
    figures: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    """The values of each figure, one for each window."""

    @classmethod
    async def start(cls, processes: Processes, name: str, broker: PlainBroker) -> Self:
        """Start the clients of a broker that runs."""
        load = await processes.start_role(
            f"load-{name}", "bench.brokers.load:Load", port=broker.port
        )
        return cls(name, broker, load)

    @classmethod
    async def start_all(
        cls,
        processes: Processes,
        brokers: Mapping[str, StartBroker],
        only: list[str] | None,
        result: BenchResult,
    ) -> dict[str, Self]:
        """Start brokers, or those in `only`, and return them by name. `result` gets the reason if one is missing."""
        started: dict[str, Self] = {}
        for name, start in brokers.items():
            if not only or name in only:
                broker = await start(processes)
                if isinstance(broker, str):
                    result.add(name, missing=broker)
                else:
                    started[name] = await cls.start(processes, name, broker)
        return started

    def report(self, result: BenchResult) -> None:
        """Add the median of each figure to the result."""
        result.add(self.name, **{name: median(values) for name, values in self.figures.items()})

    async def full_speed(
        self, result: BenchResult, figure: str, *, warm: bool = False, count: int, **load: Any
    ) -> None:
        """Publish at full speed, and add messages per second and the broker's CPU time to the figures.

        Args:
            result: gets a problem if messages were lost, duplicated or reordered.
            figure: the first part of the figures' names.
            warm: whether this window only warms up, and adds nothing.
            count: how many messages.
            load: the other arguments of `Load.full_speed`.
        """
        before_s = cpu_s({self.broker.pid}) or 0.0
        answer = await self.load.ask("full_speed", count=count, **load)
        used_s = (cpu_s({self.broker.pid}) or 0.0) - before_s
        if answer["problem"]:
            result.problems.append(f"{self.name}, {figure}: {answer['problem']}")
        if not warm:
            self.figures[f"{figure}_per_s"].append(count / answer["taken_s"])
            self.figures[f"{figure}_cpu_us"].append(used_s * 1e6 / count)
