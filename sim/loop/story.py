"""Keeps what happened around a robot, to tell the story of a finding."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.driving.facts import Scan

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sim.driving.facts import Thing
    from sim.driving.geometry import Pose

__all__ = ["Moment", "Story", "numbers"]

STORY_S: Final = 1.5
"""How much of the time before a finding is told."""
EVENTS_MAX: Final = 200
"""More than all steps and scans of that time."""


class Moment(NamedTuple):
    """A robot at one step."""

    pose: Pose
    speed_mps: float
    command_mps: float
    things: Sequence[Thing]
    status: str = ""


class Story:
    """The last events of one robot; with `is_whole`, all."""

    def __init__(self, robot: str, *, is_whole: bool) -> None:
        self._robot = robot
        self.events: deque[tuple[float, Moment | Scan]] = deque(
            maxlen=None if is_whole else EVENTS_MAX
        )

    def lines(self, until_s: float | None = None) -> list[tuple[float, str]]:
        """Return all events, or those that led up to a time."""
        since_s = 0 if until_s is None else until_s - STORY_S
        return [(at_s, self._text(event)) for at_s, event in self.events if at_s >= since_s]

    def _text(self, event: Moment | Scan) -> str:
        if isinstance(event, Scan):
            found = (f"{each.name or 'a ghost'} {numbers(each.place)}" for each in event.detections)
            text = ", ".join(found) or ("nothing" if event.sees else "an unusable scan")
            return f"  {self._robot} hears from {event.sensor}, of {event.at_s:.2f} s: {text}"
        truth = ", ".join(f"{each.name} {numbers(each.place)}" for each in event.things)
        return (
            f"{self._robot} at {numbers(event.pose)} does {event.speed_mps:.2f} m/s and is told "
            f"{event.command_mps:.2f}; truth: {truth} {event.status}"
        ).rstrip()


def numbers(values: Iterable[float]) -> str:
    """Format a point, a pose or a box."""
    return f"({', '.join(f'{each:.2f}' for each in values)})"
