"""The record of a board's wrong clocks, and the errors in ages and lifetimes that the stated limits allow.

Each method for ages returns the largest error of one limit, in seconds. Its arguments are when the reading was made,
and when the board that shows it has fetched it: None for the origin, which has it from its own disk.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

__all__ = ["ClockRecord", "WrongTime"]

STEP_UNSTORED_S: Final = 2.0
"""A device reads its clock once a second, and then stores its readings with the new time within a second."""


class WrongTime(NamedTuple):
    """A moment at which a clock was wrong."""

    at_s: float
    size_s: float
    """By how much, without a sign."""

    def affects(self, made_s: float, fetched_s: float | None) -> bool:
        """Return whether a reading was made before this moment, and is no copy from before it."""
        return made_s <= self.at_s and (fetched_s is None or self.at_s <= fetched_s)


@dataclass(slots=True)
class ClockRecord:
    """What has happened to the clock of one board."""

    boots_s: list[float] = field(default_factory=list)
    """When the machine was switched on again."""
    boots_ahead: list[WrongTime] = field(default_factory=list)
    dated_boot: WrongTime | None = None
    """The boot ahead of the present process, if no clock was wrong before it."""
    corrected_boots: list[WrongTime] = field(default_factory=list)
    """Such boots whose process has then got the right time."""
    setbacks: list[WrongTime] = field(default_factory=list)
    """The mistaken steps back while the device ran."""
    starts_behind: list[WrongTime] = field(default_factory=list)
    """The starts with a lag that the device cannot notice."""
    power_cuts: list[WrongTime] = field(default_factory=list)
    """The power cuts at which the device had a wrong time."""
    lagging_cuts: list[WrongTime] = field(default_factory=list)
    """Those at which it could notice its lag. It then resumes its own time, so a lifetime misses only the break."""
    missed_breaks: list[WrongTime] = field(default_factory=list)
    """The boots after a break that the device could not measure, each with the length of that break."""
    dated_breaks: list[WrongTime] = field(default_factory=list)
    """Those before whose break the clock was right."""
    can_correct_break: bool = False
    """Whether the clock was right before the last of these breaks, and no process has ended since."""
    correction: WrongTime | None = None
    """When the clock was last set while the device ran, and by how much it was wrong until then."""

    def unstored_error_s(self, now_s: float) -> float:
        """Return the error of the time that the disk may still have, since the clock has only just been set."""
        last = self.correction
        return last.size_s if last and now_s - last.at_s <= STEP_UNSTORED_S else 0

    def lifetime_error_s(self, made_s: float, spread_s: float = inf) -> float:
        """Return by how much the power cuts since a write can have moved the end of its lifetime on this board.

        `spread_s` is since when all boards have had a record. A later boot that was corrected leaves no error.
        """
        return sum(
            each.size_s
            for each in self.boots_ahead + self.power_cuts
            if made_s <= each.at_s and each not in self.lagging_cuts
            if each not in self.corrected_boots or each.at_s < spread_s
        )

    def missed_s(self, made_s: float) -> float:
        """Return by how much the breaks since a write can have prolonged its lifetime on this board."""
        return sum(boot.size_s for boot in self.missed_breaks if made_s <= boot.at_s)

    def has_dated(self, made_s: float) -> bool:
        """Return whether the clock was right before the first missed break since a write, which gives its true date."""
        first = next((boot for boot in self.missed_breaks if made_s <= boot.at_s), None)
        return first in self.dated_breaks

    def note_right_time(self) -> None:
        """Note that the clock has been synchronised, which may tell the device how long its last break was."""
        if self.can_correct_break:
            self.missed_breaks.pop()
            self.can_correct_break = False

    def excess_s(self, made_s: float, fetched_s: float | None) -> float:
        """Return by how much a boot with a clock that was ahead leaves a copy too old, once the clock is right."""
        errors = [] if fetched_s is None else self.boots_ahead
        return max((each.size_s for each in errors if each.affects(made_s, fetched_s)), default=0)

    def shortfall_s(self, made_s: float, fetched_s: float | None) -> float:
        """Return by how much a clock that was behind leaves a reading too young, once the clock is right."""
        errors = self.starts_behind + ([] if fetched_s is None else self.setbacks)
        shortfalls_s = (
            min(each.size_s, boot_s - made_s)
            for each in errors
            for boot_s in self.boots_s
            if each.affects(made_s, fetched_s) and made_s <= boot_s <= each.at_s
        )
        return max(shortfalls_s, default=0)

    def uncertainty_s(self, made_s: float, fetched_s: float | None) -> float:
        """Return by how much power cuts with a wrong time can change an age, in either direction."""
        return sum(each.size_s for each in self.power_cuts if each.affects(made_s, fetched_s))
