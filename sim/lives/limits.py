"""The limits that the documentation states. A finding within one is counted, and is no violation.

They stand in docs/guide/guarantees.md and in docs/developers/guarantee-limits.md.
Each limit is recognised by what has happened to the fleet. What a device
says never suffices, but where the guide promises that a loss is reported, the limit covers it only if the status has
named its origin and its client.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.lives.board import UNSTORED_S
from sim.lives.checker import AGE_ERROR_S
from sim.lives.clocks import ClockRecord
from sim.lives.fleet import TEN_DAYS_S
from sim.lives.view import (
    Key,
    status_incarnations,
    whole_view,
    written_values,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.lives.board import Board
    from sim.lives.finding import Finding
    from sim.lives.fleet import Fleet
    from sim.lives.write import Write

__all__ = ["LATE_STATUS", "LIMITS", "limit_of"]

LATE_STATUS: Final = "the status of a device's last start arrives after its removal"
"""The limit whose remedy a quiet period applies: the device is removed again, and must then be gone."""
BRIEF_LINK_S: Final = 2.0
"""The longest time in reach of others that gives a link of "about a second", since dialling takes time too."""
STAMP_ERROR_S: Final = 1.0
"""By how much a stamp may differ from its device's clock, which the device reads once a second."""
UNCORRECTED_LAG_S: Final = 0.5
"""The largest lag that a device leaves in its stamps when it learns the time."""
INCARNATIONS_AHEAD_S: Final = 300.0
"""The "minutes after its last start" within which a new or restored disk may draw a lower incarnation."""


class _WriteCase(NamedTuple):
    """A write that some boards do not show as they should."""

    fleet: Fleet
    write: Write
    boards: list[Board]
    shown: Write | None
    age_error_s: float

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
        origin = self._origin
        must_be_kept = origin.is_running and write in origin.holdings
        return was_passed_on and not (is_in_memory or must_be_kept) and self._was_reported()

    def was_missing_for_ten_days(self) -> bool:
        write = self.write
        holders = [each.name for each in self.fleet.all_boards if write in each.holdings]
        return self._was_reported(ago_s=TEN_DAYS_S) and all(
            any(each.reunited_s.get(name, -inf) > write.at_s for name in holders)
            for each in self.boards
        )

    def was_refused_and_reported(self) -> bool:
        return self._is_of_revoked_device() and self._was_reported()

    def _was_reported(self, ago_s: float = 0) -> bool:
        by_s = self.fleet.ledger.now() - ago_s
        return all(
            each.reader.reported_s.get(self.write.order, inf) <= by_s for each in self.boards
        )

    def is_gone_with_revoked_device(self) -> bool:
        return self._is_of_revoked_device() and (self.shown is None or self.shown.value is None)

    def _is_of_revoked_device(self) -> bool:
        return self.write.at_s <= self.fleet.office.revoked_s.get(self.write.device, -inf)

    def is_unsigned_copy(self) -> bool:
        """Return whether a reading has ended with its origin's disk, or was missed and its origin is off."""
        write, origin = self.write, self._origin
        was_missed = not any(write in each.holdings for each in self.boards)
        return self.fleet.tags == "signed" and (
            write not in origin.holdings or (was_missed and not origin.is_running)
        )

    def was_evicted_while_signed(self) -> bool:
        write = self.write
        return self.fleet.tags == "signed" and any(
            write.dated_s <= at_s < write.at_s + TEN_DAYS_S and write not in everywhere
            for at_s, everywhere in self.fleet.history.mass_deletions
        )

    # Retained values and wrong clocks. The checker asks separately that the status names a stamp from the future.

    def follows_clock_ahead(self) -> bool:
        return self.write.clock_error_s >= 0 and bool(self._older_winners())

    def has_lost_its_date(self) -> bool:
        return self.write.clock_error_s < 0 and not all(map(self._must_beat, self._older_winners()))

    def _must_beat(self, winner: Write) -> bool:
        """Return whether the boot that wrote still runs, and the winner is older and not dated ahead."""
        write, fleet = self.write, self.fleet
        _, latest_s = fleet.history.stamp_bounds_s(winner)
        return (
            self._origin.is_running
            and all(boot_s <= write.at_s for boot_s in self._origin.clock.boots_s)
            and write.can_notice_lag
            and self._origin.lost_state_s < write.at_s
            and latest_s < write.at_s - STAMP_ERROR_S
        )

    def _older_winners(self) -> list[Write]:
        """Return the older writes that all boards may be showing, if wrong clocks can put them above all later ones."""
        history, running, key = self.fleet.history, self.fleet.running, self.write.key
        if self.shown is None or self.boards != running or key in history.ordered_keys:
            return []
        held = {self.write}.union(*(history.surely_held(key, each.holdings) for each in running))
        return [
            winner
            for winner in history.writes[key][: self.write.order]
            if winner.value == self.shown.value
            and all(self._may_lose(each, winner) for each in held if each.order > winner.order)
        ]

    def _may_lose(self, write: Write, older: Write) -> bool:
        """Apply the guide's promise: a write beats what its device had seen, and otherwise the later date wins.

        A board with a lagging clock may date a write by that clock, until it has heard the right time.
        """
        history = self.fleet.history
        _, latest_s = history.stamp_bounds_s(older)
        if write.clock_error_s >= 0:
            stamp_s = write.at_s
        elif write.can_notice_lag and write.has_heard_time:
            stamp_s = write.at_s - UNCORRECTED_LAG_S
        else:
            stamp_s = write.dated_s - STAMP_ERROR_S
        return stamp_s < latest_s and older.order not in history.replaced_by(write)

    def is_outranked_by_lost_disk(self) -> bool:
        """Return whether the shown report is from a lost disk, whose successor has started early and then again."""
        write, shown, origin = self.write, self.shown, self._origin
        starts = origin.clock.starts_behind
        lag_s = max((each.size_s for each in starts if each.at_s <= write.at_s), default=0)
        return (
            shown is not None
            and shown.at_s <= origin.lost_state_s <= write.at_s < origin.started_s
            and origin.lost_state_s - lag_s < shown.at_s + INCARNATIONS_AHEAD_S
        )

    # The ages of readings. The errors of several limits add up.

    def was_fetched_with_clock_ahead(self) -> bool:
        return self._explains_age(ClockRecord.excess_s)

    def was_dated_with_clock_behind(self) -> bool:
        return self._explains_age(ClockRecord.shortfall_s)

    def precedes_misdated_cut(self) -> bool:
        return self._explains_age(ClockRecord.uncertainty_s)

    def _explains_age(self, limit: Callable[[ClockRecord, float, float | None], float]) -> bool:
        """Return whether a limit allows an error, and the age is within what all limits allow together."""
        (board,), write, clock = self.boards, self.write, self._origin.clock
        fetched_s: float | None = board.holdings.get(write, self.fleet.ledger.now())
        if board is self._origin and board.lost_state_s < write.at_s:
            fetched_s = None
        elif board is self._origin:  # it has the reading from a backup, or from another board
            fetched_s = inf
        either_s = clock.uncertainty_s(write.at_s, fetched_s) + AGE_ERROR_S
        return limit(clock, write.at_s, fetched_s) > 0 and (
            -either_s - clock.shortfall_s(write.at_s, fetched_s)
            <= self.age_error_s
            <= either_s + clock.excess_s(write.at_s, fetched_s)
        )

    @property
    def _origin(self) -> Board:
        return next(each for each in self.fleet.all_boards if each.name == self.write.device)


class _Case(NamedTuple):
    """Any finding."""

    fleet: Fleet
    finding: Finding

    def had_only_brief_link(self) -> bool:
        key = self.finding.key
        states = {each.read(whole_view).get(key) for each in self.fleet.running}
        return states <= {"lost", "unheard", None} and any(
            each.in_reach_s <= BRIEF_LINK_S and not each.is_running
            for each in self._named(key.name)
        )

    def is_removal_unknown(self) -> bool:
        """Return whether no running board has removed a retired device, or has been seen without it since."""
        removal = self.fleet.retired[self.finding.key.origin]
        return not any(removal in each.holdings for each in self.fleet.running)

    def is_status_newer_than_removal(self) -> bool:
        """Return whether the boards show a start of a retired device whose status its removal had not seen."""
        name = self.finding.key.origin
        return not self.fleet.tags and all(
            each.read(status_incarnations).get(name, 0) > self.fleet.removed_starts.get(name, inf)
            for each in self.finding.boards
        )

    def is_signed_and_absent(self) -> bool:
        return self.fleet.tags == "signed" and not self._running(self.finding.key.origin)

    def is_full_and_absent(self) -> bool:
        origin, history = self.finding.key.origin, self.fleet.history
        return not self._running(origin) and all(
            history.has_full_table(each.read(written_values), origin)
            for each in self.finding.boards
        )

    def is_dated_after_revocation(self) -> bool:
        """Return whether boards differ because some have missed a signed value that is dated after its revocation."""
        fleet, key, boards = self.fleet, self.finding.key, self.finding.boards
        write, shown = self.finding.write, self.finding.shown
        if fleet.tags != "signed" or boards == fleet.running:
            return False
        revoked_s = fleet.office.revoked_s
        postdated = [
            each
            for writes in fleet.history.writes.values()
            for each in writes
            if each.at_s <= revoked_s.get(each.device, -inf) <= each.dated_s
        ]
        if key.kind in {"retained", "record"}:
            return any(
                each.key == key and each.order <= value.order and each.device == value.device
                for value, lacking in ((write, boards), (shown, set(fleet.running) - set(boards)))
                if value and not all(value in board.holdings for board in lacking)
                for each in postdated
            )
        # A device has one topic for all its changes of a counter or a set, and that topic keeps a future stamp.
        owner = write.device if write else key.name.partition("/")[2].partition("/")[0]
        if write:
            prefix = key.name.partition("/")[0] + "/"
            postdated = [each for each in postdated if each.key.name.startswith(prefix)]
        return any(each.device == owner for each in postdated) and any(
            each.joined_s >= revoked_s[owner] for each in (boards if write else fleet.running)
        )

    def is_obstacle_of_former_board(self) -> bool:
        """Return whether a report that has not ended is from a revoked board, whose name another one has taken."""
        fleet, key = self.fleet, self.finding.key
        revoked_s = fleet.office.revoked_s.get(key.origin, -inf)
        meant = self.finding.write, self.finding.shown
        return (
            key.origin not in fleet.retired
            and all(each.at_s <= revoked_s for each in meant if each)
            and any(each.at_s <= revoked_s for each in self._lasting(key))
        )

    def is_shortened_and_absent(self) -> bool:
        """Return whether an earlier report has a lifetime that has not ended, and no board can remove the obstacle.

        Only its origin does that.
        """
        shown = self.finding.shown
        return (
            shown is not None
            and not self._running(shown.device)
            and any(each.order < shown.order for each in self._lasting(shown.key))
        )

    def is_lifetime_misdated(self) -> bool:
        """Return whether boards show a write or nothing, and a wrong clock at a power cut may have moved its end."""
        now_s = self.fleet.ledger.now()
        return any(
            write.may_be_absent(now_s + error_s) and not write.is_overdue(now_s - error_s)
            for write, board in self._stored_copies()
            if (error_s := board.clock.lifetime_error_s(write.at_s, self._spread_s(write)))
        )

    def is_lifetime_resumed(self) -> bool:
        """Return whether a lifetime has ended, but would not have without the breaks that a clock has missed.

        A device remembers the true ends of its own obstacles across restarts, but not those of records. A record ends
        on all boards once it has ended on one.
        """
        now_s = self.fleet.ledger.now()
        if self.finding.key.kind == "record" and self.finding.boards != self.fleet.running:
            return False
        return any(
            write.may_be_absent(now_s) and not write.is_overdue(now_s - missed_s)
            for write, board in self._stored_copies()
            if (missed_s := board.clock.missed_s(write.at_s))
            if write.key.kind == "record" or not board.clock.has_dated(write.at_s)
        )

    def _stored_copies(self) -> list[tuple[Write, Board]]:
        """Return the finding's write with each board that may have stored it, unless boards show another value."""
        fleet, key = self.fleet, self.finding.key
        if key.kind == "topic":
            key = Key("record", key.name.removeprefix("table/"))
        storing = fleet.all_boards if key.kind == "record" else self._named(key.origin)
        shown = {board.read(written_values).get(key) for board in fleet.running}
        return [
            (write, board)
            for write in fleet.history.writes.get(key, [])
            if write.value is not None and shown <= {write.value, None}
            if self.finding.write in {write, None}
            for board in storing
        ]

    def _spread_s(self, write: Write) -> float:
        """Return since when all running boards have stored a record. One that fetches it later can get a wrong end."""
        if write.key.kind != "record":
            return inf
        shown_s = max(each.holdings.get(write, inf) for each in self.fleet.running)
        return max(shown_s, write.at_s) + UNSTORED_S["power"]

    def _lasting(self, key: Key) -> list[Write]:
        """Return the values of a key whose lifetime need not have ended."""
        now_s, writes = self.fleet.ledger.now(), self.fleet.history.writes.get(key, [])
        return [each for each in writes if each.value is not None and not each.is_overdue(now_s)]

    def is_defect(self) -> bool:
        return all(self.finding.key in each.dropped_keys for each in self.finding.boards)

    def _named(self, name: str) -> list[Board]:
        return [each for each in self.fleet.all_boards if each.name == name]

    def _running(self, name: str) -> list[Board]:
        return [each for each in self.fleet.running if each.name == name]


def _checks(kinds: str, verdicts: str) -> frozenset[str]:
    return frozenset(f"{kind}-{each}" for kind in kinds.split() for each in verdicts.split())


_RETAINED: Final = "retained record count total set setting hall model state zones topic"
_OF_WRITES: Final[dict[str, tuple[frozenset[str], Callable[[_WriteCase], bool]]]] = {
    "a message is older than a new board's first link": (
        _checks("order", "lost"),
        _WriteCase.precedes_joining,
    ),
    "a reported message's origin is away or has lost it, and all others have restarted": (
        _checks("order", "lost"),
        _WriteCase.was_only_in_memory,
    ),
    "a message was reported missing for ten days": (
        _checks("order", "lost"),
        _WriteCase.was_missing_for_ten_days,
    ),
    "the origin of a reported message was revoked": (
        _checks("order", "lost"),
        _WriteCase.was_refused_and_reported,
    ),
    "the origin of a reading was revoked": (
        _checks("reading", "lost"),
        _WriteCase.is_gone_with_revoked_device,
    ),
    "all is signed, and a reading's origin is off or has lost it": (
        _checks("reading", "lost back"),
        _WriteCase.is_unsigned_copy,
    ),
    "all is signed, and a tombstone was evicted": (
        _checks("retained record", "back overtaken"),
        _WriteCase.was_evicted_while_signed,
    ),
    "a clock was ahead when it wrote a retained value": (
        _checks("retained record total", "lost back"),
        _WriteCase.follows_clock_ahead,
    ),
    "a write has an early date, and its board has lost power since or cannot tell": (
        _checks("retained record total", "lost back"),
        _WriteCase.has_lost_its_date,
    ),
    "a lost disk's report of an obstacle has the higher version": (
        _checks("obstacle", "lost back overdue"),
        _WriteCase.is_outranked_by_lost_disk,
    ),
    "a clock that was behind has dated a stored reading": (
        _checks("reading", "too-young"),
        _WriteCase.was_dated_with_clock_behind,
    ),
    "a reading's origin has lost power with a wrong time": (
        _checks("reading", "too-young too-old"),
        _WriteCase.precedes_misdated_cut,
    ),
    "a reading was fetched after a boot with a clock that was ahead": (
        _checks("reading", "too-old"),
        _WriteCase.was_fetched_with_clock_ahead,
    ),
}
"""By its description: the checks to which a limit applies, and its condition."""
_OF_FINDINGS: Final[dict[str, tuple[frozenset[str], Callable[[_Case], bool]]]] = {
    "a board's only link has lasted for about a second": (
        _checks("state", "differs unreported"),
        _Case.had_only_brief_link,
    ),
    "no reachable device remembers a removal": (
        _checks("state zones reading", "of-retired"),
        _Case.is_removal_unknown,
    ),
    LATE_STATUS: (
        _checks("state", "of-retired"),
        _Case.is_status_newer_than_removal,
    ),
    "all is signed, and boards differ on an absent origin's reading": (
        _checks("reading", "differs unreported"),
        _Case.is_signed_and_absent,
    ),
    "an absent origin has the most readings": (
        _checks("reading", "differs unreported"),
        _Case.is_full_and_absent,
    ),
    "all is signed, and a revoked device's clock was ahead": (
        _checks("retained record", "lost back") | _checks("count set", "lost") | {"topic-differs"},
        _Case.is_dated_after_revocation,
    ),
    "a new board has the name of an obstacle's revoked origin": (
        _checks("obstacle", "lost back overdue differs"),
        _Case.is_obstacle_of_former_board,
    ),
    "an obstacle's shortened lifetime has ended while its origin is away": (
        _checks("obstacle", "overdue"),
        _Case.is_shortened_and_absent,
    ),
    "a wrong clock has measured a power cut during a lifetime": (
        _checks("record obstacle", "lost overdue")
        | {"record-unreported"}
        | _checks("topic", "differs unreported"),
        _Case.is_lifetime_misdated,
    ),
    "a board without a real-time clock has resumed a lifetime": (
        _checks("record obstacle", "overdue"),
        _Case.is_lifetime_resumed,
    ),
    "the step `defect` makes a board drop the value": (
        _checks("retained reading model", "lost"),
        _Case.is_defect,
    ),
}
LIMITS: Final = *_OF_WRITES, *_OF_FINDINGS


def limit_of(fleet: Fleet, finding: Finding) -> str:
    """Return the first limit that covers a finding; empty if none does."""
    if finding.write is not None:
        case = _WriteCase(fleet, finding.write, finding.boards, finding.shown, finding.age_error_s)
        for name, (checks, covers) in _OF_WRITES.items():
            if finding.check in checks and covers(case):
                return name
    for name, (checks, applies) in _OF_FINDINGS.items():
        if finding.check in checks and applies(_Case(fleet, finding)):
            return name
    return ""
