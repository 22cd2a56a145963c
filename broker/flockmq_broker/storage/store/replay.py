"""Combines the changes in the journals of the last process, so that they can be written to the database.

Decides: what counts after a gap. Records behind it are sound, but changes before them are missing. So only this
device's own messages and the retained values are taken from them. The positions in other devices' streams stay before
the gap, so neighbours send again what came later. MQTT sessions stay as they were before it, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.base.files.journal import JournalContent, read_journal
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import Changes
from flockmq_broker.mesh.wire.bundle import decode_header
from flockmq_broker.storage.store.records import decode_record
from flockmq_broker.storage.store.session_changes import PendingSessions

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

__all__ = ["Replayed", "drop_other_streams", "replay"]

logger = get_logger(__name__)


class Replayed(NamedTuple):
    """What the journals hold."""

    changes: Changes
    sessions: PendingSessions
    damaged: dict[Path, str]
    """The journals of which something is missing, and what."""


def replay(paths: Iterable[Path]) -> Replayed:
    """Read journals, the oldest first."""
    found = Replayed(Changes(), PendingSessions(), {})
    checksum: int | None = None
    broken = False
    for path in paths:
        try:
            content = read_journal(path, checksum)
        except OSError as error:
            content = JournalContent([], 0, None, f"it cannot be read: {error.strerror}")
            broken = True
        checksum = content.checksum
        if content.damage:
            found.damaged[path] = content.damage
        if content.torn:
            logger.info("%s ends with an incomplete record, as after a power cut", path)
        if content.follows_gap:
            logger.warning("the last records before %s are missing, as after a power cut", path)
        for number, record in enumerate(content.records):
            broken = broken or number >= content.unbroken
            try:
                _merge(found, record, broken=broken)
            except ValueError as error:
                found.damaged[path] = f"a record of it is invalid: {error}"
                broken = True
    return found


def _merge(found: Replayed, record: bytes, *, broken: bool) -> None:
    """Add the changes of a turn; `broken` if there is a gap before them."""
    changes, sessions = decode_record(record)
    if broken:
        drop_other_streams(changes)
        sessions = None
    found.changes.merge(changes)
    if sessions is not None:
        found.sessions.merge(sessions)


def drop_other_streams(changes: Changes) -> None:
    """Drop the positions and bundles of other devices, so that neighbours send these again."""
    device = decode_header(changes.own[0].head).origin if changes.own else ""
    changes.passed = {
        stream: position for stream, position in changes.passed.items() if stream[0] == device
    }
    changes.relayed = []
