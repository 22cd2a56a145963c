"""Prints tables and marked-up text with rich."""

from __future__ import annotations

from typing import Final

from rich.console import Console
from rich.markup import escape

from flockmq.cli.output.text import printable

PIPE_COLUMNS: Final = 10_000
"""Console width for pipes. It exceeds any row, which has a few reasons of at most 200 characters each."""


def console_for_tables() -> Console:
    """Return a console for standard output. Lines wrap between words on a terminal, and never in a pipe."""
    console = Console(highlight=False, emoji=False)
    if not console.is_terminal:
        console.width, console.soft_wrap = PIPE_COLUMNS, True
    return console


def escaped(text: str) -> str:
    """Escape text from other devices, so that it contains neither markup nor control characters."""
    return escape(printable(text))
