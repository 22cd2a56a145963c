"""A quiet period: the fleet comes together and is judged, first alone and then with a brand-new board."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.lives.judge import Judge
from sim.lives.limits import limit_of
from sim.lives.steps import CHECK, LEAF_SHARE, Step
from sim.lives.view import disagreements
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Collection

    from sim.lives.fleet import Fleet
    from sim.lives.judge import Finding

__all__ = ["LIMIT", "check"]

LIMIT: Final = "limit: "
"""The prefix of the counts of limits. A life counts each limit once."""
POLL_S: Final = 1.0
QUIET_S: Final = 2.0
"""How long all must have been well, so that a passing agreement does not count."""
SETTLE_S: Final = 75.0
"""The time by which all must be well. The longest timeout of a device is a minute."""


async def check(fleet: Fleet, seed: int, name: str, kinds: Collection[str]) -> list[Finding]:
    """Return what stays wrong with these kinds of values, and count the limits that the fleet has met."""
    ledger, random = fleet.ledger, stream(seed, name)
    ledger.tell(f"{name}: the network heals, and all start that are not shelved")
    fleet.heal(*fleet.boards)
    for board in fleet.boards:
        if not board.is_running and board not in fleet.shelved:
            await board.start()
    for board in fleet.running:  # no stream may be blocked
        await Step(fleet, seed, name).send_order(board)
    if violations := await _settle(fleet, kinds, is_final=False):
        return violations

    is_leaf, code = random.random() < LEAF_SHARE, random.choice(fleet.releases)
    newcomer = fleet.add(name.replace(f"{CHECK}.", "new-"), code, is_leaf=is_leaf)
    ledger.tell(f"{name}: {newcomer} starts")
    await newcomer.start()
    violations = await _settle(fleet, kinds, is_final=True)
    await newcomer.end("stop")
    fleet.boards.remove(newcomer)
    return violations


async def _settle(fleet: Fleet, kinds: Collection[str], *, is_final: bool) -> list[Finding]:
    """Wait until all is well, or with `is_final` until it has stayed so. Return what is wrong after SETTLE_S."""
    ledger = fleet.ledger
    began_s = unwell_s = ledger.now()
    while True:
        await fleet.wait(POLL_S)
        findings = [
            (each, limit_of(fleet, each))
            for each in Judge(fleet).findings()
            if each.key.kind in kinds
        ]
        if violations := [each for each, limit in findings if not limit]:
            unwell_s = ledger.now()
            if unwell_s > began_s + SETTLE_S:
                said = [each for board in fleet.running for each in board.read(disagreements)]
                ledger.tell(f"the status says: {said[0] if said else 'all agree'}")
                return violations
        elif not is_final:
            return []
        elif round(ledger.now() - unwell_s) >= QUIET_S:
            for each, limit in findings:
                ledger.tell(f"{LIMIT}{limit}: {each.key}: {each.text}")
                ledger.counts[LIMIT + limit] = 1
            return []
