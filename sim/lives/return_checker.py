"""Checks the seconds in which a rover returns, which are over before a check begins.

The checker reads the rover's world after every batch of obstacle events, as a rule does, and compares it with the
reports of the agent. Each report has a `y_m` of its own.
"""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias

from sim.lives.finding import Finding
from sim.lives.view import PREFIX, Key

if TYPE_CHECKING:
    from flockmq.device import Device
    from flockmq_broker.topics.delivered import Delivered
    from sim.lives.board import Board
    from sim.lives.fleet import Fleet

__all__ = ["Picture", "ReturnChecker", "Truth"]

Picture: TypeAlias = dict[str, float | None]
PRESENT_S: Final = 1.0
"""How far a world may lag behind the agent, and how long it may take from the first missed event to the present."""


class Truth:
    """What the agent of one board has reported, and when."""

    def __init__(self, origin: str) -> None:
        self.origin = origin
        self.places: Picture = {}
        """By obstacle: its `y_m`; None once it is removed."""
        self._ended_s: dict[str, dict[float | None, float]] = defaultdict(dict)

    def note(self, obstacle: str, y_m: float | None, now_s: float) -> None:
        """Note a report or a removal."""
        self._ended_s[obstacle][self.places.get(obstacle)] = now_s
        self._ended_s[obstacle][y_m] = inf
        self.places[obstacle] = y_m

    def is_past(self, obstacle: str, y_m: float | None, now_s: float) -> bool:
        """Return whether a position, or the absence of the obstacle, is no longer true."""
        return self._ended_s[obstacle][y_m] < now_s - PRESENT_S


class ReturnChecker:
    """Watches a running rover from before its link until `close`. The next check reports its findings.

    A restarted rover may first link to a companion that was away with it, and fetch their old picture, `lost`. It
    cannot tell these obstacles from resting ones, so it must show them, but only until it has seen anything newer.
    """

    def __init__(self, fleet: Fleet, rover: Board, truth: Truth, lost: Picture) -> None:
        self._fleet, self._rover, self._truth = fleet, rover, truth
        self._shown = rover.read(self._picture)
        self._lost = lost
        self.first_event_s = inf
        self._findings: dict[tuple[str, str], str] = {}
        prefixes = (f"{PREFIX}/obstacle/{truth.origin}/",)
        rover.device.node.subscribe(
            self._on_events, prefixes=prefixes, waits_for_disk=False, takes_samples=True
        )

    def close(self) -> None:
        """Stop watching, and require the present picture."""
        rover = self._rover
        rover.device.node.unsubscribe(self._on_events)
        self._compare(rover.read(self._picture), is_due=True)
        for (verdict, obstacle), text in self._findings.items():
            key = Key("obstacle", f"{self._truth.origin}/{obstacle}")
            self._fleet.passing_findings.append(Finding(verdict, key, [rover], text))

    def _picture(self, device: Device) -> Picture:
        """Return where a device shows this step's obstacles. The next check covers those of earlier steps."""
        return {
            each.obstacle: each.event.y_m
            for each in device.world.snapshot().obstacles.values()
            if each.device == self._truth.origin and each.obstacle in self._truth.places
        }

    def _on_events(self, batch: list[Delivered]) -> None:
        now_s, picture = self._fleet.ledger.now(), self._picture(self._rover.device)
        self.first_event_s = min(self.first_event_s, now_s)
        self._compare(picture, is_due=now_s > self.first_event_s + PRESENT_S)
        for obstacle in (each.topic.rpartition("/")[2] for each in batch):
            if self._truth.places.get(obstacle) is not None and obstacle not in picture:
                self._find("withheld", obstacle, "lacks it, although an event has arrived")

    def _compare(self, picture: Picture, *, is_due: bool) -> None:
        """Allow only the present, or the rover's old picture until the present `is_due`."""
        if self._shown.items() <= picture.items() <= self._lost.items():
            self._shown = picture
        else:
            self._lost = {}
        for obstacle, true_m in self._truth.places.items():
            y_m = picture.get(obstacle)
            if self._truth.is_past(obstacle, y_m, self._fleet.ledger.now()):
                if y_m != self._shown.get(obstacle):
                    self._find("ghost", obstacle, f"begins to show y_m = {y_m} instead of {true_m}")
                elif is_due:
                    self._find("outdated", obstacle, f"still shows y_m = {y_m} instead of {true_m}")
        self._shown = picture

    def _find(self, verdict: str, obstacle: str, text: str) -> None:
        self._findings.setdefault((verdict, obstacle), f"{self._rover.name} {text}")
