"""The limits that docs/guide/guarantees.md states. A finding within one is counted, and is no violation.

Each limit is recognised by what has happened to the fleet. What a device says never suffices, but where the guide
promises that a loss is reported, the limit covers it only if the status has named its origin and its client.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.devices.releases import PRESENT
from sim.lives.fleet import DAY_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.lives.board import Board
    from sim.lives.fleet import Fleet
    from sim.lives.history import Write
    from sim.lives.judge import Finding

__all__ = ["LIMITS", "limit_of"]

BRIEF_LINK_S: Final = 2.0
"""The longest time in reach of others that gives a link of "about a second", since dialling takes time too."""


class _Case(NamedTuple):
    """A write that some boards do not show as they should."""

    fleet: Fleet
    write: Write
    boards: list[Board]

    def precedes_joining(self) -> bool:
        write = self.write
        return all(write.device != each.name and write.at_s < each.joined_s for each in self.boards)

    def was_only_in_memory(self) -> bool:
        fleet, write = self.fleet, self.write
        was_passed_on = any(
            write.value in each.received for name, each in fleet.readers if name != write.device
        )
        is_in_memory = any(
            write.value in each.reader.received_in_connection for each in fleet.running
        )
        return was_passed_on and not is_in_memory and self._was_reported()

    def was_missing_for_ten_days(self) -> bool:
        return self._was_reported(ago_s=10 * DAY_S)

    def _was_reported(self, ago_s: float = 0) -> bool:
        by_s = self.fleet.ledger.now() - ago_s
        return all(
            each.reader.reported_s.get(self.write.order, inf) <= by_s for each in self.boards
        )

    def is_of_revoked_device(self) -> bool:
        return self.write.at_s <= self.fleet.office.revoked_s.get(self.write.device, -inf)

    def is_unsigned_copy(self) -> bool:
        origins = (each for each in self.fleet.running if each.name == self.write.device)
        return self.fleet.tags == "signed" and not any(
            self.write in each.holdings for each in origins
        )


class _MixedCase(NamedTuple):
    """A finding in a fleet that has both the present release and earlier ones."""

    fleet: Fleet
    finding: Finding

    def lacks_repair(self) -> bool:
        return self.is_at_earlier_release() or self._origin_ran_earlier_release()

    def is_at_earlier_release(self) -> bool:
        return all(each.release.name != PRESENT for each in self.finding.boards)

    def drops_old_value(self) -> bool:
        return self._is_ten_days_old() and self.is_at_earlier_release()

    def revives_old_value(self) -> bool:
        return self._is_ten_days_old() and self.finding.verdict in {"back", "of-retired"}

    def _is_ten_days_old(self) -> bool:
        write = self.finding.write
        return self.fleet.ledger.now() - (write.at_s if write else 0) > 10 * DAY_S

    def follows_lost_disk(self) -> bool:
        return self._origin_ran_earlier_release() and any(
            each.lost_state_s > 0 for each in self._origins()
        )

    def follows_key_change(self) -> bool:
        return self.fleet.office.has_changed_key and self.lacks_repair()

    def follows_revocation(self) -> bool:
        return bool(self.fleet.office.revoked_s) and self.is_at_earlier_release()

    def _origins(self) -> list[Board]:
        write = self.finding.write
        name = write.device if write else self.finding.key.name.partition("/")[0]
        return [each for each in self.fleet.all_boards if each.name == name]

    def _origin_ran_earlier_release(self) -> bool:
        return any(each.has_run_earlier_release for each in self._origins())


def _had_only_brief_link(fleet: Fleet, name: str) -> bool:
    return any(each.name == name and each.in_reach_s <= BRIEF_LINK_S for each in fleet.all_boards)


def _is_removal_unknown(fleet: Fleet, finding: Finding) -> bool:
    """Return whether no running board has removed a retired device, or has been seen without it since."""
    removal = fleet.retired[finding.key.name.partition("/")[0]]
    return not any(removal in each.holdings for each in fleet.running)


_OF_WRITES: Final[dict[str, tuple[str, Callable[[_Case], bool]]]] = {
    "a message is older than a new board's first link": ("order-lost", _Case.precedes_joining),
    "all devices that had a reported message have restarted": (
        "order-lost",
        _Case.was_only_in_memory,
    ),
    "a message was reported missing for ten days": ("order-lost", _Case.was_missing_for_ten_days),
    "the origin of a missed message was revoked": ("order-lost", _Case.is_of_revoked_device),
    "the origin of a reading was revoked": ("reading-lost", _Case.is_of_revoked_device),
    "all is signed, and a reading's origin is off or has lost it": (
        "reading-lost",
        _Case.is_unsigned_copy,
    ),
}
"""By its description: the check to which a limit applies, and its condition."""
_RETAINED: Final = "retained", "count", "set", "setting", "hall", "model", "state", "zones", "topic"
_OF_EARLIER_RELEASES: Final[dict[str, tuple[tuple[str, ...], Callable[[_MixedCase], bool]]]] = {
    "an earlier release repairs no readings": (("reading",), _MixedCase.lacks_repair),
    "an earlier release has lost its disk": (("count", "order"), _MixedCase.follows_lost_disk),
    "an earlier release has met a key change": (("order",), _MixedCase.follows_key_change),
    "an earlier release has met a revocation": (_RETAINED, _MixedCase.follows_revocation),
    "an earlier release drops a value after ten days": (_RETAINED, _MixedCase.drops_old_value),
    "an earlier release forgets a deletion after ten days": (
        _RETAINED,
        _MixedCase.revives_old_value,
    ),
}
"""By its description: the kinds of values to which a limit applies, and its condition."""
_BRIEF_LINK: Final = "a board's only link has lasted for about a second"
_UNKNOWN_REMOVAL: Final = "no reachable device remembers a removal"
LIMITS: Final = *_OF_WRITES, _BRIEF_LINK, _UNKNOWN_REMOVAL, *_OF_EARLIER_RELEASES


def limit_of(fleet: Fleet, finding: Finding) -> str:
    """Return the first limit that covers a finding; empty if none does.

    A fleet that runs only earlier releases is held to the present promises, which shows that the judge finds faults.
    """
    for name, (check, covers) in _OF_WRITES.items():
        if (
            finding.write
            and check == finding.check
            and covers(_Case(fleet, finding.write, finding.boards))
        ):
            return name
    if finding.check == "state-differs" and _had_only_brief_link(fleet, finding.key.name):
        return _BRIEF_LINK
    if finding.verdict == "of-retired" and _is_removal_unknown(fleet, finding):
        return _UNKNOWN_REMOVAL
    if {each.name for each in fleet.releases} > {PRESENT}:
        for name, (kinds, applies) in _OF_EARLIER_RELEASES.items():
            if finding.key.kind in kinds and applies(_MixedCase(fleet, finding)):
                return name
    return ""
