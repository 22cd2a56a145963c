"""The small JSON files in which a bridge keeps state across restarts.

One file lists the topics whose retained values the broker has not received yet. Without it, if a value changed in the
mesh while the broker was down and the device then restarted, the broker's older value would replace the change. The
second file records what this gateway has sent (`outbound/progress.py`), for another gateway that was off meanwhile. The
third says whether this gateway's session at the broker counts (`inbound/handover.py`).

An unreadable file is treated as empty. Write errors are logged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.base.files.stored_value import StoredValue
from flockmq_broker.optional.bridge.outbound.sent_clocks import ClockRanges

if TYPE_CHECKING:
    from pathlib import Path


class Responsibility(msgspec.Struct, frozen=True, omit_defaults=True):
    """Whether a gateway is responsible for the messages in its session. The names of the fields are stored."""

    term: int = 0
    """How often the gateway has become active, or has reconnected as the active one."""
    left_to: str = ""
    """The gateway that is responsible in its place; empty if it is responsible itself."""
    relieved: dict[str, int] = {}
    """The other gateways whose sessions are no longer needed, each with its term."""


def pending_retained(path: Path | None) -> StoredValue[list[str]]:
    """Return the file of the topics whose retained values are not sent yet."""
    consequence = "changes of retained values that a bridge had not sent may be lost"
    return StoredValue(path, list[str], [], consequence)


def sent_ranges(path: Path | None) -> StoredValue[ClockRanges]:
    """Return the file of sent ranges, which is stored next to the file at `path`."""
    consequence = "another gateway may repeat messages that a bridge had sent"
    return StoredValue(
        path and path.with_suffix(".sent.json"), ClockRanges, ClockRanges(), consequence
    )


def responsibility(path: Path | None) -> StoredValue[Responsibility]:
    """Return the file of the gateway's responsibility, which is stored next to the file at `path`."""
    consequence = "a bridge may repeat messages that another gateway had imported"
    return StoredValue(
        path and path.with_suffix(".session.json"), Responsibility, Responsibility(), consequence
    )
