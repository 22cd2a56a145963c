"""Compares what the running devices show with each other, and with what was acknowledged."""

from __future__ import annotations

from collections import defaultdict
from itertools import product
from math import inf
from typing import TYPE_CHECKING, Final

from sim.devices.releases import PRESENT
from sim.lives.agents import allowed_places, allowed_presence
from sim.lives.finding import Finding
from sim.lives.fleet import DAY_S
from sim.lives.programs import is_open
from sim.lives.view import (
    Key,
    alerts,
    disagreements,
    is_named,
    placed_obstacles,
    reading_ages_s,
    topic_of,
    value_warnings,
    whole_view,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from sim.lives.board import Board
    from sim.lives.fleet import Fleet
    from sim.lives.write import Write

__all__ = ["AGE_ERROR_S", "FleetChecker"]

AGE_ERROR_S: Final = 3.0
"""By how much a reading's age may be wrong: the time that it may spend on its way."""
AHEAD_S: Final = 70.0
"""How far in the future a stamp must be for the status to name its topic: a minute, and the time for a report."""
CHARACTERS_SHOWN: Final = 110


class FleetChecker:
    """Checks a fleet at one moment."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet, self._history = fleet, fleet.history
        self._views = {each: each.read(whole_view) for each in fleet.running}
        self._alarms = {each: each.read(disagreements) for each in fleet.running}

    def findings(self) -> Iterator[Finding]:
        """Yield all that is wrong."""
        all_agree = True
        for key in sorted(set(self._history.writes).union(*self._views.values())):
            sides: dict[object, list[Board]] = defaultdict(list)
            for board, view in self._views.items():
                sides[view.get(key)].append(board)
            shown = "; ".join(
                f"{_names(boards)}: {value!s:.{CHARACTERS_SHOWN}}"
                for value, boards in sides.items()
            )
            owed = self._newest_held(key)
            wrong = [
                Finding(
                    verdict,
                    key,
                    boards,
                    shown + f"; expected {owed}" * bool(owed),
                    owed,
                    self._history.write_of(key, value),
                )
                for value, boards in sides.items()
                if (verdict := self._verdict(key, value, owed))
            ]
            yield from wrong
            all_agree &= len(sides) <= 1
            if not wrong:  # the largest group with the present release is taken to be right
                for boards in sorted(sides.values(), key=_number_up_to_date)[:-1]:
                    yield Finding("differs", key, boards, shown)
            if key.kind != "obstacle":  # the guarantees promise an alarm only for lasting values
                yield from self._missing_alarm(key, sides.values(), shown)
        if all_agree:
            yield from self._false_alarms()
        yield from self.overtaken_writes()
        yield from self._wrong_warnings()
        yield from self._wrong_alerts()
        yield from self._wrong_elements()
        yield from self._wrong_objects()
        yield from self._wrong_ages()
        yield from self._missing_orders()

    def overtaken_writes(self) -> Iterator[Finding]:
        """Yield each write that a board has had, if the board now shows what that write had replaced.

        This rule rests only on who had seen what. It reads no time, and no limit of clocks applies to it.
        """
        history = self._history
        for (key, writes), (board, view) in product(history.writes.items(), self._views.items()):
            value = view.get(key)
            # Any deletion may explain an absence, and so may the end of any lifetime.
            causes = {
                write.order
                for write in writes
                if write.value == value or (value is None and write.ttl_s < inf)
            }
            for write in history.surely_held(key, board.holdings):
                if causes and causes <= history.replaced_by(write):
                    text = f"{board.name} shows {value}, which {write} had replaced"
                    shown = history.write_of(key, value)
                    yield Finding("overtaken", key, [board], text, write, shown)

    def _newest_held(self, key: Key) -> Write | None:
        """Return the newest write that the disk of a running device has."""
        writes = reversed(self._history.writes.get(key, []))
        held = (each for each in writes if any(each in board.holdings for board in self._views))
        return max(held, key=lambda each: each.order, default=None)

    def _verdict(self, key: Key, value: object, owed: Write | None) -> str:
        """Return what is wrong with showing a value; empty if it may be shown."""
        if key.kind in {"state", "zones", "reading"} and key.origin in self._fleet.retired:
            return "" if value is None else "of-retired"
        if key.kind == "obstacle" and key.origin in self._fleet.retired and self._fleet.tags:
            return "" if value is None else "of-revoked"
        if key not in self._history.writes:
            return ""
        shown, revoked = self._history.write_of(key, value), self._fleet.office.revoked_s
        if shown is None and value is not None:
            return "invented"
        now_s, writes = self._fleet.ledger.now(), self._history.writes[key]
        if shown is not None and shown.is_overdue(now_s):
            return "overdue"
        if value is None:
            shown = next((each for each in reversed(writes) if each.may_be_absent(now_s)), None)
        if shown is not None and shown.operator in revoked and key.kind != "hall":
            return "of-revoked"
        if owed is None or (shown is not None and shown.order >= owed.order):
            return ""
        # A revoked operator's document is void, and has displaced those before it. A hall stays until its successor.
        is_void = any(each.operator in revoked and each.order >= owed.order for each in writes)
        if is_void and (key.kind != "hall" or (shown is not None and shown.at_s > owed.at_s)):
            return ""
        return "back" if owed.value is None else "lost"

    def _false_alarms(self) -> Iterator[Finding]:
        for board, problems in self._alarms.items():
            for problem in problems:
                yield Finding("false", Key("status", board.name), [board], problem)

    def _missing_alarm(
        self, key: Key, sides: Iterable[list[Board]], shown: str
    ) -> Iterator[Finding]:
        """Yield a finding if boards differ, and no status names the topic."""
        reporting = list(sides)
        problems = [problem for each in self._alarms.values() for problem in each]
        if len(reporting) > 1 and not is_named(topic_of(key), problems):
            boards = [each for side in reporting for each in side]
            yield Finding("unreported", key, boards, f"no status names the difference: {shown}")

    def _wrong_warnings(self) -> Iterator[Finding]:
        """Yield the topics with a stamp from the future that a status omits, and warnings without any cause."""
        fleet = self._fleet
        for board in self._views:
            problems = board.read(value_warnings)
            if problems and not fleet.wrong_clocks:
                yield Finding("false", Key("status", board.name), [board], problems[0])
            records = (each for each in self._views[board] if each.kind == "record")
            values = (each for each in self._history.writes if each.kind == "retained")
            for key in (*values, *records):
                if self._needs_warning(board, key) and not is_named(topic_of(key), problems):
                    text = f"the status of {board.name} omits the stamp from the future"
                    yield Finding("unreported", key, [board], text)

    def _needs_warning(self, board: Board, key: Key) -> bool:
        """Return whether a board has had a stamp from the future on a topic, which all its successors inherit.

        A deleted topic is named only for a day.
        """
        history, now_s = self._history, self._fleet.ledger.now()
        held = history.surely_held(key, board.holdings)
        if not any(history.stamp_bounds_s(each)[0] > now_s + AHEAD_S for each in held):
            return False
        return key in self._views[board] or not any(
            each.value is None and each.at_s < now_s - DAY_S < history.stamp_bounds_s(each)[1]
            for each in history.writes[key]
        )

    def _wrong_alerts(self) -> Iterator[Finding]:
        """Compare each alert with the reading of a running board, and with the alert at the last check."""
        for board, view in self._views.items():
            key, sensor = (Key(kind, f"{board.name}/door") for kind in ("alert", "reading"))
            if not self._fleet.has_rule or sensor not in self._history.writes:
                continue
            alert, number = board.read(alerts).get(key), view.get(sensor)
            newest, settled = (
                self._history.writes[sensor][-1],
                self._history.settled_alerts.get(key),
            )
            text = f"the alert is {alert.state if alert else 'absent'}, and the reading {number}"
            if isinstance(number, int):
                # A rule may remember the sensor's true state, although a kill has taken that reading.
                states = {is_open(number), is_open(newest.value or number)}
                if (alert is not None and alert.state == "on") not in states:
                    yield Finding("lost" if is_open(number) else "back", key, [board], text)
                elif (
                    alert
                    and settled
                    and alert.id != settled.id
                    and newest.at_s < self._history.settled_s
                ):
                    yield Finding("repeated", key, [board], text)
            elif alert and newest.value is None and newest in board.holdings:
                yield Finding("back", key, [board], text)

    def _wrong_elements(self) -> Iterator[Finding]:
        for element, operations in self._history.set_operations.items():
            for board, view in self._views.items():
                if (element in view) not in allowed_presence(operations, view):
                    verdict, verb = ("back", "has") if element in view else ("lost", "lacks")
                    yield Finding(verdict, element, [board], f"{board.name} {verb} it")

    def _wrong_objects(self) -> Iterator[Finding]:
        """Compare the objects of each board with the reports that it shows, and with boards that show the same."""
        placed_by: dict[frozenset[object], list[int]] = {}
        for board, view in self._views.items():
            if not self._history.has_obstacles:
                continue
            shown = frozenset(each for key, each in view.items() if key.kind == "obstacle")
            choices, unshared = list[set[object]](), set(shown)
            for reports in self._history.shared_reports.values():
                choices.append(allowed_places(reports, shown))
                unshared -= {each.write.value for each in reports}
            choices = [*filter(None, choices), *({each} for each in unshared)]
            for where, numbers in board.read(placed_obstacles).items():
                key, text = Key("object", where), f"{board.name} has {numbers}"
                if len(numbers) != len(choices) or any(
                    each.isdisjoint(numbers) for each in choices
                ):
                    yield Finding("misplaced", key, [board], f"{text}; expected {choices}")
                elif numbers != (others := placed_by.setdefault(shown, numbers)):
                    yield Finding("differs", key, [board], f"{text}, and others {others}")

    def _wrong_ages(self) -> Iterator[Finding]:
        for board, view in self._views.items():
            for key, age_s in board.read(reading_ages_s).items():
                write = self._history.write_of(key, view[key])
                if (
                    write
                    and abs((true_s := self._fleet.ledger.now() - write.at_s) - age_s) > AGE_ERROR_S
                ):
                    text = f"{board.name} shows the age {age_s:.1f} s instead of {true_s:.1f} s"
                    verdict = "too-young" if age_s < true_s else "too-old"
                    yield Finding(verdict, key, [board], text, write, age_error_s=age_s - true_s)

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
