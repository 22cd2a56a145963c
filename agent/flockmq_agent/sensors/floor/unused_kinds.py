"""Notices an observer whose kinds no input or rule of this device uses, such as `pedestrian` in place of `person`.

Such an observer looks like one that sees an empty floor. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.coverage import may_see
from flockmq_agent.world.values.floor_values import FloorMoment

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.world.reducer import World

NAMED_MAX: Final = 6
"""The kinds that are kept for each observer, which are those that a message names."""


class UnusedKinds:
    """The kinds that the living observers have reported.

    Args:
        config: The device's `[floor]`. The kinds that it names are known to be no other word for a used one.
        world: The device's world.
    """

    def __init__(self, config: FloorConfig, world: World) -> None:
        named = (
            *config.remember,
            *config.accelerations_mps2,
            *([config.body.kind] if config.body else []),
        )
        self._named_kinds, self._world = set(map(kind_name, named)), world
        self._reported: dict[str, list[str]] = {}
        """By observer; the used kinds come first."""

    def problems(self, now_ns: int) -> Iterator[ProblemFinding]:
        """Note the kinds in the present reports, and yield each observer of this device's ground with no used kind."""
        world, needs = self._world, self._world.floor_state.needs
        if not all(need.kinds for need in needs):
            return
        used = {kind for need in needs for kind in need.kinds}
        before, self._reported = self._reported, {}
        for need in needs:
            moment = FloorMoment(world.floors(), need.frame, world.device, now_ns)
            ground = moment.ground(need.where)
            for observer in moment.floor.observers:
                tracked = (track.kind for track in observer.report.tracks)
                kinds = set(observer.kinds) or {*before.get(observer.name, ()), *tracked}
                named = [*(kinds & used), *sorted(kinds - used - self._named_kinds)][:NAMED_MAX]
                self._reported[observer.name] = named
                if named and named[0] not in used and ground and may_see(observer, ground):
                    yield ProblemFinding(
                        "unused_kinds", f"no input or rule uses what {observer.name} reports",
                        f"it reports {', '.join(named)}, but this device uses only {', '.join(sorted(used))}",
                        "if that is another name for the same class, set rename in its [floor.observers]",
                        NOTE, about=observer.name,
                    )  # fmt: skip
