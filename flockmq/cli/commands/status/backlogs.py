"""The section of `flockmq status` on subscribers' backlogs, lost messages and session migration."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq.cli.output.tables import escaped
from flockmq_broker.api.node import CursorKind

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq_broker.api.node import CursorBacklog, LogStatistics, Loss


def render_backlogs(log: LogStatistics, console: Console) -> None:
    """Print backlogs, losses and the sessions that can migrate; nothing if there are none."""
    for backlog in log.waiting:
        title = "kept for" if backlog.kind == CursorKind.PAST else "waiting for"
        console.print(
            f"{title} {_who(backlog)}: {_messages(backlog)}, {backlog.size_bytes / 1e6:,.1f} MB, "
            f"since {_time(backlog.since_ms)}"
        )
    for loss in log.lost:
        console.print(
            f"[yellow]lost for {_who(loss)}:[/yellow] {_messages(loss)} from {_time(loss.from_ms)} "
            f"to {_time(loss.to_ms)}, as {escaped(loss.cause)}"
        )
    if (movable := log.movable).sessions:
        copies = f"{movable.copied:,} with a copy on {escaped(movable.keeper)}"
        console.print(
            f"sessions that can move: {movable.sessions:,}, {copies if movable.copied else 'none with a copy'}"
        )
    if movable.copies:
        console.print(f"copies of neighbours' sessions: {movable.copies:,}")
    if log.size_bytes:
        console.print(f"delivery log: {log.size_bytes / 1e6:,.1f} of {log.bytes_max / 1e6:,.0f} MB")


def _who(backlog: CursorBacklog | Loss) -> str:
    if backlog.kind == CursorKind.PAST:
        return escaped(backlog.name or "late subscribers")
    return escaped(f"{backlog.kind} {backlog.name}")


def _messages(backlog: CursorBacklog | Loss) -> str:
    if not backlog.messages:
        return "an unknown number of messages"
    return "1 message" if backlog.messages == 1 else f"{backlog.messages:,} messages"


def _time(at_ms: int) -> str:
    if not at_ms:
        return "before the start"
    try:
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at_ms // 1000))
    except (OverflowError, ValueError, OSError):
        return f"{at_ms} ms"
