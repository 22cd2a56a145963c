"""A simulated device: its disk, its mesh while it runs, and what it received, for tests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.disk import Disk

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Gap, ProtocolViolation, UndeliveredMessage
    from flockmq_broker.mesh.state_machine import Mesh
    from sim.path import Path
    from sim.watcher import CrashKind

__all__ = ["NEVER_NS", "Device"]

Received = tuple[str, int, str, bytes, bool]
"""(origin, clock, topic, payload, whether it was replayed history)."""
NEVER_NS: Final = 1 << 62


class Device:
    """A device with its disk, and with its mesh while it runs."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.disk = Disk()
        self.mesh: Mesh | None = None
        self.boots = 0
        self.paths: dict[str, Path] = {}
        """By neighbour: the path to it."""
        self.timer_ns = NEVER_NS
        self.checkpoint_ns = 0
        self.turn_ns = -1
        """The time for which a turn is already scheduled."""
        self.wall_skew_ms = 0
        self.synchronised = True
        self.crash: CrashKind | None = None
        """How the device will crash in its next turn: after the commit, and before events are delivered."""
        self.crash_before_commit = False
        """With `crash`: crash earlier, after frames were sent and before the commit."""
        self.received: list[Received] = []
        self.gaps: list[Gap] = []
        self.undelivered: list[UndeliveredMessage] = []
        self.violations: list[ProtocolViolation] = []

    @property
    def running(self) -> Mesh:
        """The device's mesh. It must be running."""
        assert self.mesh is not None, f"{self.name} is down"
        return self.mesh
