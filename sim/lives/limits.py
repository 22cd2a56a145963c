"""The limits that docs/guide/guarantees.md states. A finding within one is counted, and is no violation.

Each limit is recognised by what has happened to the fleet, never by what a device says about itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.lives.fleet import DAY_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.lives.fleet import Fleet
    from sim.lives.judge import Finding

__all__ = ["LIMITS", "limit_of"]


def _message_is_old(fleet: Fleet, finding: Finding) -> bool:
    write = finding.write
    return (
        finding.check == "order-lost"
        and write is not None
        and fleet.ledger.now() - write.at_s > 10 * DAY_S
    )


def _message_was_only_in_memory(fleet: Fleet, finding: Finding) -> bool:
    write = finding.write
    if finding.check != "order-lost" or write is None:
        return False
    was_passed_on = any(
        write.value in each.received for name, each in fleet.readers if name != write.device
    )
    return was_passed_on and not any(
        write.value in each.reader.received_in_connection for each in fleet.running
    )


def _message_precedes_joining(_: Fleet, finding: Finding) -> bool:
    write = finding.write
    return (
        finding.check == "order-lost"
        and write is not None
        and write.at_s < finding.boards[0].joined_s
    )


LIMITS: Final[dict[str, Callable[[Fleet, Finding], bool]]] = {
    "a message is older than a new board's first link": _message_precedes_joining,
    "a message was missed, and all devices that had it have restarted": _message_was_only_in_memory,
    "a message was missed for more than ten days": _message_is_old,
}


def limit_of(fleet: Fleet, finding: Finding) -> str:
    """Return the first limit that covers a finding; empty if none does."""
    return next((name for name, covers in LIMITS.items() if covers(fleet, finding)), "")
