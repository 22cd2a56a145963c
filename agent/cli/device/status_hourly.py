"""The part of `flockmq status` about hourly counts."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq.agent.cli.tables import escaped

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq.agent.reports.report_fields import HourlyStatus

__all__ = ["hour_text", "render_hourly"]


def render_hourly(hourly: HourlyStatus | None, console: Console) -> None:
    """Print what a device counts for each hour; nothing if it counts nothing."""
    if hourly is None:
        return
    latest = "" if hourly.last_ms is None else f", the latest for {hour_text(hourly.last_ms)}"
    for name, problem in hourly.values.items():
        state = f"[yellow]{escaped(problem)}[/yellow]" if problem else f"counts{latest}"
        console.print(f"hourly {escaped(name)}: {state}")


def hour_text(from_ms: int) -> str:
    """Return the hour that began at a time in milliseconds since 1970."""
    try:
        return time.strftime("%Y-%m-%d %H:00 UTC", time.gmtime(from_ms // 1000))
    except (OverflowError, ValueError, OSError):
        return f"{from_ms} ms"
