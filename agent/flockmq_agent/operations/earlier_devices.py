"""Names what devices of earlier releases lack of the shared state that the fleet uses."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.releases import Feature
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.kinds.counters import newest_setter
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.reducer import World


def misreading_negative_resets(world: World) -> list[str]:
    """Return the devices of release 0.10.0. Earlier ones know no resets, and get each as a difference."""
    lacking = {*world.devices_without(Feature.NEGATIVE_RESETS)}
    return sorted(lacking - {*world.devices_without(Feature.SHARED_STATE)})


def _misread_counters(world: World) -> Iterator[ProblemFinding]:
    """Yield a problem for each device that has joined after a counter was set below 0, and cannot read that."""
    older = misreading_negative_resets(world) if world.counts.with_resets else ()
    for counter in sorted(world.counts.with_resets) if older else ():
        contributions = world.counts.contributions(counter)
        if (reset := contributions[newest_setter(contributions)].reset) and reset.total < 0:
            for device in older:
                yield ProblemFinding(
                    "release", f"its total of {world.counts.name_of(counter)} is too high by {-reset.total}",
                    "its release of flockmq treats a counter that was set to a negative number as if it was set to 0",
                    "upgrade it, or set the counter to 0 and then add", device=device, about=counter,
                )  # fmt: skip


def older_device_problems(world: World) -> Iterator[ProblemFinding]:
    """Yield a note for each living device that lacks something which is in use."""
    yield from _misread_counters(world)
    if not (older := world.devices_without(Feature.SHARED_STATE)):
        return
    snapshot, now_ns = world.snapshot(), time.monotonic_ns()
    obstacles = snapshot.obstacles.values()
    names = [*snapshot.counts, *snapshot.sets, *(seen.name for seen in obstacles)]
    names += [name for _, name in (*snapshot.all_readings, *snapshot.agents(now_ns))]
    in_use = {
        "setting a counter on that device only adds the difference": world.counts.with_resets,
        "it does not support tables, so records use up its quota for retained values": snapshot.tables,
        "it shows a shared obstacle once for each reporter": any(seen.event.has_fleet_id for seen in obstacles),
        "it shows generated ids in place of some names": not all(map(is_id, names)),
    }  # fmt: skip
    if lacks := "; ".join(text for text, is_used in in_use.items() if is_used):
        for device in sorted({*older} & {*snapshot.alive(now_ns)}):
            yield ProblemFinding(
                "release", "its release of flockmq does not support some of the shared state in use", lacks,
                "upgrade it to 0.10.0 or later", NOTE, device=device, about="shared state",
            )  # fmt: skip
