"""Which objects a removal may take off the map. This module does no I/O.

Nobody collects a person or a robot, so their removal is a mistake, and others would no longer brake for them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.world.floor.bodies import NO_BODIES

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.contract.messages import Obstacle
    from flockmq_agent.world.floor.bodies import Bodies


def is_person_or_robot(kind: str, bodies: Bodies = NO_BODIES) -> bool:
    """Return whether a class is `person`, `robot`, or that of a known robot's body."""
    name = kind_name(kind)
    return name in {"person", "robot"} or bodies.widest_m((name,)) > 0


def may_be_targets(kinds: Collection[str]) -> bool:
    """Return whether rows of these classes may choose what to fetch. Those that can hold a person or a robot brake."""
    return bool(kinds) and not any(map(is_person_or_robot, kinds))


def is_hidden(report: Obstacle, removed_ms: int) -> bool:
    """Return whether a removal with this `at_ms` hides a report. All devices must agree, so bodies do not count."""
    return report.at_ms <= removed_ms and not is_person_or_robot(report.kind)
