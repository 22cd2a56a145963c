"""Markdown tables of measured figures: plain ones, and those with a note below them that says where they come from.

The note reads: From `heal` (0.10.0, one run, loop 8 ms). If a table's figures come from different measurements, a
superscript letter links each figure to its origin in the note. Further sentences may follow the origins.
"""

from __future__ import annotations

import re
from statistics import median
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

__all__ = ["ORIGIN", "AnnotatedTable", "Table", "summary"]

ORIGIN: Final = r"`(\w+)`\s+\([^)]*\)"
"""Matches one origin in a note, and captures its benchmark."""
_MARKS: Final = "ᵃᵇᶜᵈᵉᶠᵍʰⁱʲᵏˡᵐⁿᵒᵖʳˢᵗᵘᵛʷˣʸᶻ"
_MARKED_ORIGIN: Final = rf"(?:([{_MARKS}])\s)?({ORIGIN})"
_NOTE: Final = re.compile(rf"From\s(?:{_MARKED_ORIGIN}(?:,\s)?)+")


class Table:
    """A table with one number in each cell: the median of its runs. A cell is addressed by its line and its column."""

    def __init__(self, table: str, note: str, sources: Mapping[str, Sequence[str]]) -> None:
        """Parse a table. `sources` names each row's figures, as in `bench/figures.toml`."""
        self._note = note
        self._lines = table.splitlines()
        self._rows = [[cell.strip() for cell in line[1:-1].split("|")] for line in self._lines]
        self.sources = {
            (line, column): source
            for line, row in enumerate(self._rows[2:], 2)
            for column, source in enumerate(sources.get(row[0], ()), 1)
            if source
        }
        self.figures = {(line, column): self._rows[line][column] for line, column in self.sources}

    def replace(self, cell: tuple[int, int], values: Sequence[float], origin: str) -> None:
        """Show the median of `values` in a cell. A plain table omits their origin."""
        del origin
        _, self.figures[cell], _ = _low_median_high(values)

    def paragraphs(self) -> tuple[str, str]:
        """Return the table, and its unchanged note."""
        return self._markdown(self.figures), self._note

    def _markdown(self, cells: Mapping[tuple[int, int], str]) -> str:
        rows, lines = [row.copy() for row in self._rows], self._lines.copy()
        for (line, column), text in cells.items():
            rows[line][column] = text
            lines[line] = f"| {' | '.join(rows[line])} |"
        return "\n".join(lines)


class AnnotatedTable(Table):
    """A table that also shows each figure's range, and names its origin in the note."""

    def __init__(self, table: str, note: str, sources: Mapping[str, Sequence[str]]) -> None:
        """Parse a table and its note, which must have an origin for every figure."""
        super().__init__(table, note, sources)
        listed = match[0] if (match := _NOTE.match(note)) else ""
        self._remarks = note.removeprefix(listed)
        origins = {mark: origin for mark, origin, _ in re.findall(_MARKED_ORIGIN, listed)}
        self.origins: dict[tuple[int, int], str] = {}
        for line, column in self.sources:
            row = self._rows[line]
            figure = row[column].rstrip(_MARKS)
            if (origin := origins.get(row[column].removeprefix(figure))) is None:
                raise ValueError(f"the note below the table has no origin for the row {row[0]!r}")
            self.figures[line, column], self.origins[line, column] = figure.strip(), origin

    def replace(self, cell: tuple[int, int], values: Sequence[float], origin: str) -> None:
        """Show the median and range of `values` in a cell, and set its origin."""
        self.figures[cell], self.origins[cell] = summary(values), origin

    def paragraphs(self) -> tuple[str, str]:
        """Return the table, and a note with the origins that are still in use."""
        used = list(dict.fromkeys(self.origins.values()))
        marks = {origin: _MARKS[at] if len(used) > 1 else "" for at, origin in enumerate(used)}
        cells = {
            cell: f"{self.figures[cell]} {marks[origin]}".strip()
            for cell, origin in self.origins.items()
        }
        listed = ",\n".join(f"{mark} {origin}".strip() for origin, mark in marks.items())
        return self._markdown(cells), f"From {listed}{self._remarks}"


def summary(values: Sequence[float]) -> str:
    """Return the median of a figure's runs, with their range if they differ."""
    low, middle, high = _low_median_high(values)
    return middle if low == high else f"{middle} ({low} to {high})"


def _low_median_high(values: Sequence[float]) -> tuple[str, str, str]:
    """Return the lowest value, the median and the highest value, as a page shows them.

    Runs vary too much for more than two significant digits. Only counts below a thousand are shown exactly.
    """
    digits = 3 if all(isinstance(each, int) and each < 1_000 for each in values) else 2
    low, middle, high = (
        f"{float(f'{each:.{digits}g}'):,.12g}"
        for each in (min(values), median(values), max(values))
    )
    return low, middle, high
