"""Says until when the knowledge from a command's required observers is recent enough.

An observer is judged by its last scan, not by its device's heartbeats: a device whose camera hangs is alive.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.world.floor.view import Observing
    from flockmq_agent.world.reducer import World

__all__ = ["RequiredObservers"]


class RequiredObservers:
    """The `requires` of one command.

    Args:
        names: Each `device`, for any of its observers on the floor; or `device/name`, for one observer or one reading.
        age_max_ns: How long a scan or a reading counts.
        world: The device's world.
        frame: The frame in which observers must report; None if any will do.
        pose: The reading with a robot's pose, as `device/name`, which is required too; empty if it has none.
    """

    def __init__(
        self, names: Sequence[str], age_max_ns: int, world: World, frame: str | None, pose: str = ""
    ) -> None:
        self._names = [*names, pose] if pose else names
        self._pose = pose
        self._age_max_ns = age_max_ns
        self._world = world
        self._frame = frame
        self._heard: set[str] = set()
        """The required names that have counted at some time."""
        self._covering: set[str] = set()
        """The required observers that have said what they cover. One that stops saying so has gone blind."""
        self.until_ns: float = 0
        """All observers count until this time at least, as of the last `check`."""

    def check(self, now_ns: int) -> str:
        """Update `until_ns`, and return which observers do not count now; empty if all do."""
        ends = {name: max(self._ends_ns(name), default=0) for name in self._names}
        self.until_ns = min(ends.values(), default=math.inf)
        missing = [name for name, end_ns in ends.items() if end_ns <= now_ns]
        self._heard.update(ends.keys() - missing)
        if not missing:
            return ""
        if self._pose in missing:
            return f"the pose {self._pose} is missing, or older than {self._age_max_ns // 1_000_000} ms"
        if partial := [
            name
            for name in missing
            if any(each.report.is_partial for each in self._observers(name))
        ]:
            return f"the scans of {', '.join(partial)} have objects that were refused, or have no position"
        names = ", ".join(missing)
        if self._heard.isdisjoint(missing):
            where = "" if self._frame is None else f' in the frame "{self._frame}"'
            return f"no recent scan{where} has come from {names} since the start"
        return f"no scan has come from {names} for {self._age_max_ns // 1_000_000} ms"

    def _observers(self, name: str) -> list[Observing]:
        device, _, sensor = name.partition("/")
        return [
            each
            for frame, floor in self._world.floors().items()
            if self._frame in {None, frame}
            for each in floor.observers
            if each.device == device and sensor in {"", each.sensor}
        ]

    def _ends_ns(self, name: str) -> Iterator[int]:
        """Yield, for each source that matches a name, the time until which it counts as present."""
        device, _, sensor = name.partition("/")
        observers = self._observers(name)
        for each in filter(self._sees, observers):
            yield min(each.scanned_ns + self._age_max_ns, each.expires_ns)
        is_observer = observers or name in self._covering
        if sensor and not is_observer and (reading := self._world.reading(device, sensor)):
            yield reading.heard_ns + self._age_max_ns

    def _sees(self, observer: Observing) -> bool:
        if observer.report.is_partial:
            return False
        if observer.report.covers is not None:
            self._covering.add(observer.name)
            return True
        return observer.name not in self._covering
