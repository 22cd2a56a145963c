"""The limits that docs/guide/guarantees.md states. A finding within one is counted, and is no violation.

Each limit is recognised by what has happened to the fleet, never by what a device says about itself.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.lives.fleet import DAY_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.lives.board import Board
    from sim.lives.fleet import Fleet
    from sim.lives.history import Write
    from sim.lives.judge import Finding

__all__ = ["LIMITS", "limit_of"]


class _Case(NamedTuple):
    """A write that some boards do not show as they should."""

    fleet: Fleet
    write: Write
    boards: list[Board]

    def precedes_joining(self) -> bool:
        return all(self.write.at_s < each.joined_s for each in self.boards)

    def was_only_in_memory(self) -> bool:
        fleet, write = self.fleet, self.write
        was_passed_on = any(
            write.value in each.received for name, each in fleet.readers if name != write.device
        )
        return was_passed_on and not any(
            write.value in each.reader.received_in_connection for each in fleet.running
        )

    def is_ten_days_old(self) -> bool:
        return self.fleet.ledger.now() - self.write.at_s > 10 * DAY_S

    def is_of_revoked_device(self) -> bool:
        return self.write.at_s <= self.fleet.office.revoked_s.get(self.write.device, -inf)

    def is_of_lost_disk(self) -> bool:
        origins = (each for each in self.fleet.boards if each.name == self.write.device)
        return any(self.write.at_s <= each.lost_state_s for each in origins)

    def is_unsigned_copy(self) -> bool:
        origins = (each for each in self.fleet.running if each.name == self.write.device)
        return self.fleet.tags == "signed" and not any(
            self.write in each.holdings for each in origins
        )


LIMITS: Final[dict[str, tuple[str, Callable[[_Case], bool]]]] = {
    "a message is older than a new board's first link": ("order-lost", _Case.precedes_joining),
    "all devices that had a missed message have restarted": (
        "order-lost",
        _Case.was_only_in_memory,
    ),
    "a message was missed for more than ten days": ("order-lost", _Case.is_ten_days_old),
    "the origin of a missed message was revoked": ("order-lost", _Case.is_of_revoked_device),
    "the origin of a missed message has lost its disk": ("order-lost", _Case.is_of_lost_disk),
    "the origin of a reading was revoked": ("reading-lost", _Case.is_of_revoked_device),
    "all is signed, and a reading's origin is off or has lost it": (
        "reading-lost",
        _Case.is_unsigned_copy,
    ),
}
"""By its description: the check to which a limit applies, and its condition."""


def limit_of(fleet: Fleet, finding: Finding) -> str:
    """Return the first limit that covers a finding; empty if none does."""
    if finding.write is None:
        return ""
    case = _Case(fleet, finding.write, finding.boards)
    return next(
        (
            name
            for name, (check, covers) in LIMITS.items()
            if check == finding.check and covers(case)
        ),
        "",
    )
