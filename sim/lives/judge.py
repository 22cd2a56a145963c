"""Compares what the running devices show with each other, and with what was acknowledged."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.devices.releases import PRESENT
from sim.lives.agents import allowed_presence
from sim.lives.view import Key, disagreements, reading_ages_s, whole_view

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.lives.board import Board
    from sim.lives.fleet import Fleet
    from sim.lives.history import Write

__all__ = ["Finding", "Judge"]

AGE_ERROR_S: Final = 3.0
"""By how much a reading's age may be wrong: the time that it may spend on its way."""
CHARACTERS_SHOWN: Final = 110


class Finding(NamedTuple):
    """Something that is wrong at this moment."""

    verdict: str
    key: Key
    boards: list[Board]
    """The boards that show it."""
    text: str
    write: Write | None = None
    """The write that these boards should show."""

    @property
    def check(self) -> str:
        """The name of the check that has failed, such as `count-lost`."""
        return f"{self.key.kind}-{self.verdict}"


class Judge:
    """Judges a fleet at one moment."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet, self._history = fleet, fleet.history
        self._views = {each: each.read(whole_view) for each in fleet.running}

    def findings(self) -> Iterator[Finding]:
        """Yield all that is wrong."""
        all_agree = True
        for key in sorted(set(self._history.writes).union(*self._views.values())):
            sides: dict[object, list[Board]] = defaultdict(list)
            for board, view in self._views.items():
                if key.kind != "hall" or board.release.has_halls_and_leaves:
                    sides[view.get(key)].append(board)
            shown = "; ".join(
                f"{_names(boards)}: {value!s:.{CHARACTERS_SHOWN}}"
                for value, boards in sides.items()
            )
            owed = self._newest_held(key)
            wrong = [
                Finding(verdict, key, boards, shown + f"; expected {owed}" * bool(owed), owed)
                for value, boards in sides.items()
                if (verdict := self._verdict(key, value, owed))
            ]
            yield from wrong
            all_agree &= len(sides) <= 1
            if not wrong:  # the largest group with the present release is taken to be right
                for boards in sorted(sides.values(), key=_number_up_to_date)[:-1]:
                    yield Finding("differs", key, boards, shown)
        if all_agree:
            yield from self._false_alarms()
        yield from self._wrong_elements()
        yield from self._wrong_ages()
        yield from self._missing_orders()

    def _newest_held(self, key: Key) -> Write | None:
        """Return the newest write that the disk of a running device has."""
        writes = reversed(self._history.writes.get(key, []))
        held = (each for each in writes if any(each in board.holdings for board in self._views))
        return max(held, key=lambda each: each.order, default=None)

    def _verdict(self, key: Key, value: object, owed: Write | None) -> str:
        """Return what is wrong with showing a value; empty if it may be shown."""
        if (
            key.kind in {"state", "zones", "reading"}
            and key.name.partition("/")[0] in self._fleet.retired
        ):
            return "" if value is None else "of-retired"
        if key not in self._history.writes:
            return ""
        shown, revoked = self._history.write_of(key, value), self._fleet.office.revoked_s
        if shown is None and value is not None:
            return "invented"
        if shown is not None and shown.operator in revoked and key.kind != "hall":
            return "of-revoked"
        if owed is None or (shown is not None and shown.order >= owed.order):
            return ""
        # A revoked operator's document is void, and has displaced those before it. A hall stays until its successor.
        is_void = any(
            each.operator in revoked and each.order >= owed.order
            for each in self._history.writes[key]
        )
        if is_void and (key.kind != "hall" or (shown is not None and shown.at_s > owed.at_s)):
            return ""
        return "back" if owed.value is None else "lost"

    def _false_alarms(self) -> Iterator[Finding]:
        for board in self._views:
            for problem in board.read(disagreements):
                yield Finding("false", Key("status", board.name), [board], problem)

    def _wrong_elements(self) -> Iterator[Finding]:
        for element, operations in self._history.set_operations.items():
            for board, view in self._views.items():
                if (element in view) not in allowed_presence(operations, view):
                    verdict, verb = ("back", "has") if element in view else ("lost", "lacks")
                    yield Finding(verdict, element, [board], f"{board.name} {verb} it")

    def _wrong_ages(self) -> Iterator[Finding]:
        for board, view in self._views.items():
            for key, age_s in board.read(reading_ages_s).items():
                write = self._history.write_of(key, view[key])
                if (
                    write
                    and abs((true_s := self._fleet.ledger.now() - write.at_s) - age_s) > AGE_ERROR_S
                ):
                    text = f"{board.name} shows the age {age_s:.1f} s instead of {true_s:.1f} s"
                    yield Finding(
                        "too-young" if age_s < true_s else "too-old", key, [board], text, write
                    )

    def _missing_orders(self) -> Iterator[Finding]:
        for number, write in self._history.orders.items():
            if not any(write in each.holdings for each in self._views):
                continue
            for board in self._views:
                if number in board.reader.owed - board.reader.received:
                    yield Finding(
                        "lost", write.key, [board], f"{board.name} never got {write}", write
                    )


def _number_up_to_date(boards: list[Board]) -> int:
    return sum(each.release.name == PRESENT for each in boards)


def _names(boards: list[Board]) -> str:
    return " ".join(each.name for each in boards)
