"""Shows a run as lines of text or as a live table, which needs a terminal."""

from __future__ import annotations

from typing import Self

from rich.console import Console
from rich.live import Live

from flockmq.cli.apps.city.table import TableData, render
from flockmq.cli.apps.demo.process import write_line


class TextLines:
    """Prints one line for each event."""

    wants_reports = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def print_event(self, text: str) -> None:
        """Print a line at once."""
        write_line(text)

    def show(self, board: TableData, now_ns: int) -> None:
        """Do nothing: there is no table."""


class LiveTable:
    """Shows the live table."""

    wants_reports = True

    def __init__(self) -> None:
        self._console = Console()
        self._live = Live(console=self._console, auto_refresh=False)

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def print_event(self, text: str) -> None:
        """Do nothing: the table shows all events."""

    def show(self, board: TableData, now_ns: int) -> None:
        """Update the table."""
        self._live.update(render(board, now_ns, self._console.width), refresh=True)
