"""Prints tables and marked-up text with rich."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.cells import cell_len
from rich.console import Console
from rich.markup import escape

from flockmq.cli.output.text import printable

if TYPE_CHECKING:
    from collections.abc import Sequence

PIPE_COLUMNS: Final = 10_000
"""Console width for pipes. It exceeds any row, which has a few reasons of at most 200 characters each."""


def console_for_tables() -> Console:
    """Return a console for standard output. Lines wrap between words on a terminal, and never in a pipe."""
    console = Console(highlight=False, emoji=False)
    if not console.is_terminal:
        console.width, console.soft_wrap = PIPE_COLUMNS, True
    return console


def print_long_table(
    console: Console, header: Sequence[str], rows: Sequence[Sequence[str]]
) -> None:
    """Print rows of plain text in columns, one line each. rich's `Table` takes a second for 2,000 rows (measured)."""
    cells = [[printable(cell) for cell in row] for row in (header, *rows)]
    widths = [max(map(cell_len, column)) for column in zip(*cells, strict=True)]
    first, *others = (
        "  ".join(
            cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True)
        ).rstrip()
        for row in cells
    )
    console.out(first, style="bold")
    console.out("\n".join(others))


def escaped(text: str) -> str:
    """Escape text from other devices, so that it contains neither markup nor control characters."""
    return escape(printable(text))
