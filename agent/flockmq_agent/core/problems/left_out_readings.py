"""Warns when a function such as `sum` leaves out the reading of a living device because of its age.

The reading of a slow sensor alternates between fresh and too old. The warning therefore outlasts the fresh phases, and
ends when the reading has stayed fresh, when it is deleted, or when its device is no longer up. A device whose agents
are all lost is not named either, because it reports that cause itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import RECENT_S

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath

START_NS: Final = 10_000_000_000
"""Time after a start in which sensors replace their stored readings. It is as long as rules wait."""
FRESH_PHASES: Final = 3
"""For how many times the age limit a reading stays listed. Checks, once a second, may miss a short stale phase."""
NAMED_MAX: Final = 3
"""Readings that one warning names, so that they fit its text."""


class LeftOutReadings:
    """Watches one function of messages.

    Args:
        path: The function.
        fresh_ms: The age beyond which it leaves a reading out.
        kind: The kind of the problem.
        table: Where `state_age_max_ms` stands in device.toml, such as `[model]`.
    """

    def __init__(self, path: ValuePath, fresh_ms: int, kind: str, table: str) -> None:
        self._path, self._fresh_ms, self._kind, self._table = path, fresh_ms, kind, table
        self._listed_ns = min(FRESH_PHASES * fresh_ms * 1e6, RECENT_S * 1e9)
        self._started_ns: int | None = None
        self._left_out_ns: dict[str, int] = {}
        """By `device/name`: when the reading was last left out."""

    def problems(self, world: Snapshot, now_ns: int) -> Iterator[ProblemFinding]:
        """Yield the warning, if it applies. Call this about once a second."""
        if self._started_ns is None:
            self._started_ns = now_ns
        if now_ns - self._started_ns < START_NS:
            return
        before, self._left_out_ns = self._left_out_ns, {}
        agents = world.agents(now_ns).items()
        without_agent = {device for (device, _), state in agents if state == "lost"}
        without_agent -= {device for (device, _), state in agents if state == "up"}
        for match in self._path.living_matches(world, now_ns):
            if match.device in without_agent:
                continue
            name = f"{match.device}/{match.name}"
            at_ns = before.get(name) if match.is_fresh(self._fresh_ms) else now_ns
            if at_ns is not None and now_ns - at_ns < self._listed_ns:
                self._left_out_ns[name] = at_ns
        if names := sorted(self._left_out_ns):
            more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
            delete = (
                ", or delete a retired sensor's reading by publishing an empty message on its topic"
            )
            yield ProblemFinding(
                self._kind, f"readings are left out of {self._path}",
                f"these readings have paused for more than {self._fresh_ms} ms: {', '.join(names[:NAMED_MAX])}{more}",
                f"raise state_age_max_ms in {self._table}{delete if self._path.kind == 'sensor' else ''}",
                NOTE, about=f"{self._table}: {self._path}",
            )  # fmt: skip
