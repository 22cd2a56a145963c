"""Names what devices of releases up to 0.9.0 lack of the shared state that the fleet uses."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.releases import Feature
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.reducer import World


def older_device_problems(world: World) -> Iterator[ProblemFinding]:
    """Yield a note for each living device that lacks something which is in use."""
    if not (older := world.devices_without(Feature.SHARED_STATE)):
        return
    snapshot, now_ns = world.snapshot(), time.monotonic_ns()
    obstacles = snapshot.obstacles.values()
    names = [*snapshot.counts, *snapshot.tasks, *(each.name for each in obstacles)]
    names += [name for _, name in (*snapshot.all_readings, *snapshot.agents(now_ns))]
    in_use = {
        "a counter's set there adds a difference": world.counts.with_resets,
        "it has no tables, and records take the room of its retained values": snapshot.tables,
        "a shared obstacle is one object for each reporter": any(each.event.has_fleet_id for each in obstacles),
        "it shows some names as derived ids": not all(map(is_id, names)),
    }  # fmt: skip
    if lacks := "; ".join(text for text, is_used in in_use.items() if is_used):
        for device in sorted({*older} & {*snapshot.alive(now_ns)}):
            yield ProblemFinding(
                "release", "its release lacks some of the shared state", lacks,
                "upgrade it to 0.10.0 or later", NOTE, device=device, about="shared state",
            )  # fmt: skip
