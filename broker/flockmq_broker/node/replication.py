"""Tells how far a node and its neighbours have each other's messages and retained values."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_broker.node.statistics import NodeProgress

if TYPE_CHECKING:
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.turn import Turn
    from flockmq_broker.node.turn_schedule import TurnSchedule
    from flockmq_broker.server.links.manager import Links


class Replication:
    """The progress of one node's replication. A question that cannot be answered yet is passed to the neighbours."""

    def __init__(self, mesh: Mesh, links: Links, turn: Turn, schedule: TurnSchedule) -> None:
        self._mesh, self._links, self._turn, self._schedule = mesh, links, turn, schedule

    def progress(self) -> NodeProgress:
        """Return the node's replication progress, for checking whether two nodes have converged."""
        mesh = self._mesh
        neighbours = frozenset(filter(mesh.neighbours.is_established, self._links.reachable()))
        return NodeProgress(
            neighbours,
            mesh.progress.positions(),
            mesh.retained.hash,
            bool(self._turn.tick.deferred),
        )

    def has_values_of(self, neighbour: str) -> bool:
        """Return whether this node is known to have a neighbour's retained values. If not, request a new digest."""
        self._schedule.request()
        return self._mesh.progress.has_values_of(neighbour, time.monotonic_ns())

    def caught_up_with(self, neighbours: list[str]) -> list[str]:
        """Return the neighbours whose retained values and obstacle events have arrived. A call may request a digest."""
        self._schedule.request()
        return self._mesh.progress.caught_up_with(neighbours, time.monotonic_ns())

    def is_replicated(self) -> bool:
        """Return whether a neighbour has all that this device has published. If unknown, query the neighbours."""
        self._schedule.request()
        return self._links.is_all_written() and self._mesh.progress.is_replicated(
            time.monotonic_ns()
        )
