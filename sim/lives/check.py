"""A quiet period: the fleet comes together and is checked, first alone and then with a brand-new board."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from sim.lives.checker import FleetChecker
from sim.lives.limits import LATE_STATUS, limit_of
from sim.lives.steps import CHECK, LEAF_SHARE, Step, remove_device
from sim.lives.view import alerts, disagreements
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Collection

    from sim.lives.finding import Finding
    from sim.lives.fleet import Fleet

__all__ = ["LIMIT", "check"]

LIMIT: Final = "limit: "
"""The prefix of the counts of limits. A life counts each limit once."""
POLL_S: Final = 1.0
QUIET_S: Final = 2.0
"""How long all must have been well, so that a passing agreement does not count."""
SETTLE_S: Final = 75.0
"""The time by which all must be well. The longest timeout of a device is a minute."""
FETCH_S: Final = 10.0
FETCH_OF_ABSENT_S: Final = 20.0
"""The times within which the guarantees promise a missed reading, if its device runs and if it is away."""


async def check(fleet: Fleet, seed: int, name: str, kinds: Collection[str]) -> list[Finding]:
    """Return what stays wrong with these kinds of values, and count the limits that the fleet has met."""
    if violations := [each for each in fleet.passing_findings if each.key.kind in kinds]:
        return violations
    ledger, random = fleet.ledger, stream(seed, name)
    ledger.tell(f"{name}: the network heals, clocks are set, and all start that are not shelved")
    await fleet.set_clocks_right()
    fleet.heal(*fleet.boards)
    for board in fleet.boards:
        if not board.is_running and board not in fleet.shelved:
            await board.start()
    await fleet.set_clocks_right()  # a board without a real-time clock has just booted behind
    for board in fleet.running:  # no stream may be blocked
        await Step(fleet, seed, name).send_order(board)
    if violations := await _settle(fleet, kinds, is_final=False):
        return violations

    for board in [each for each in fleet.running if each.dropped_keys]:
        ledger.tell(f"{name}: {board.name} restarts, which ends its defect")
        await board.end("stop")
        await board.start()
    is_leaf, code = random.random() < LEAF_SHARE, random.choice(fleet.releases)
    newcomer = fleet.add(name.replace(f"{CHECK}.", "new-"), code, is_leaf=is_leaf)
    ledger.tell(f"{name}: {newcomer} starts")
    await newcomer.start()
    violations = await _settle(fleet, kinds, is_final=True)
    fleet.history.settled_alerts, fleet.history.settled_s = newcomer.read(alerts), ledger.now()
    await newcomer.end("stop")
    fleet.boards.remove(newcomer)
    return violations


async def _settle(fleet: Fleet, kinds: Collection[str], *, is_final: bool) -> list[Finding]:
    """Wait until all is well, or with `is_final` until it has stayed so. Return what is wrong for too long."""
    ledger = fleet.ledger
    began_s = unwell_s = ledger.now()
    linked_s = inf
    while True:
        await fleet.wait(POLL_S)
        now_s = ledger.now()
        if fleet.all_hear_each_other():
            linked_s = min(linked_s, now_s)
        findings = [
            (each, limit_of(fleet, each))
            for each in FleetChecker(fleet).findings()
            if each.key.kind in kinds
        ]
        if relisted := next((each for each, limit in findings if limit == LATE_STATUS), None):
            ledger.tell(f"{LIMIT}{LATE_STATUS}: {relisted.key}: it is removed again")
            ledger.counts[LIMIT + LATE_STATUS] = 1
            unwell_s = now_s
            await remove_device(fleet, relisted.key.origin, relisted.boards[0])
        elif violations := [each for each, limit in findings if not limit]:
            unwell_s = now_s
            if now_s <= began_s + SETTLE_S:
                violations = [
                    each for each in violations if now_s > linked_s + _fetch_s(fleet, each)
                ]
            if violations:
                said = [each for board in fleet.running for each in board.read(disagreements)]
                ledger.tell(f"the status says: {said[0] if said else 'all agree'}")
                return violations
        elif not is_final:
            return []
        elif round(now_s - unwell_s) >= QUIET_S:
            for each, limit in findings:
                ledger.tell(f"{LIMIT}{limit}: {each.key}: {each.text}")
                ledger.counts[LIMIT + limit] = 1
            return []


def _fetch_s(fleet: Fleet, finding: Finding) -> float:
    """Return for how long a finding may last once all boards hear each other. Only readings have such a promise."""
    if finding.check not in {"reading-lost", "reading-back", "reading-differs"}:
        return inf
    is_present = any(each.name == finding.key.origin for each in fleet.running)
    return FETCH_S if is_present else FETCH_OF_ABSENT_S
