"""A tolerant CSV reader for tables of numbers, as saved by programs and spreadsheets.

It detects the column separator, the header lines, an index column, and the number notation (`text/written_values.py`).
The notation is inferred from all cells together: in a table where 1,5 is one and a half, 100.000 is a hundred thousand.
Empty rows, and empty columns around the table, are ignored.

Failures raise `ModelUnusable`, which names the line, the cell, and a remedy.
"""

from __future__ import annotations

import csv
import re
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.text.written_values import TableNotation, is_placeholder
from flockmq_broker.api.runtime import read_text

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import Array

TABLE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum file size, about ten million numbers. Larger tables are better saved as `.npy`."""
CELL_CHARACTERS: Final = 32
"""Maximum characters of a cell quoted in an error message."""
SEPARATORS: Final = (";", "\t", ",", " ")
"""Candidate separators. The first that yields a purely numeric line is used; the others may occur in headers, or as
decimal marks."""
_STATED: Final = re.compile(r"sep=(.)", re.IGNORECASE)
"""Excel's optional first line, which declares the separator."""


class _Row(NamedTuple):
    line: int
    cells: list[str]


def read_number_table(path: Path) -> Array:
    """Return the numbers in a table.

    Raises:
        OSError: The file cannot be read.
        TextFileError: The file is not text.
        ModelUnusable: The table has no numbers, or has other values among them.
    """
    lines = read_text(path, "the table", bytes_max=TABLE_BYTES_MAX).split("\n")
    stated = _STATED.fullmatch(lines[0].strip())
    if stated:
        lines[0] = ""
    present = [
        separator for separator in SEPARATORS if any(separator in line for line in lines)
    ] or [","]
    tried: list[tuple[list[_Row], TableNotation]] = []
    for separator in [stated[1]] if stated else present:
        rows = _rows(lines, separator)
        notation = TableNotation(is_local=separator == ";")
        for row in rows:
            for cell in row.cells:
                notation.note(cell)
        if any(_first_non_number(row.cells, notation) is None for row in rows):
            return np.array(_numbers(rows, notation))
        tried.append((rows, notation))
    begun = (attempt for attempt in tried if _has_numbers(*attempt))
    rows, notation = next(begun, tried[0])
    _numbers(rows, notation)  # raises a specific error, unless all rows look like headers
    for line, cells in reversed(rows):
        if any(char.isdecimal() for cell in cells for char in cell):
            raise ModelUnusable(
                f"line {line}{_problem(_first_non_number(cells, notation) or '', notation)}"
            )
    raise ModelUnusable("it has no numbers; save a line of them for each example, or remove it")


def _has_numbers(rows: Sequence[_Row], notation: TableNotation) -> bool:
    return any(_is_like_a_number(cell, notation) for row in rows for cell in row.cells)


def _rows(lines: Sequence[str], separator: str) -> list[_Row]:
    """Return the rows that are not empty. Raises ModelUnusable."""
    rows = [_Row(number, _cells(line, separator)) for number, line in enumerate(lines, 1)]
    rows = [row for row in rows if row.cells]
    while rows and not any(row.cells[0] for row in rows):
        rows = [_Row(row.line, row.cells[1:]) for row in rows]
    return rows


def _cells(line: str, separator: str) -> list[str]:
    """Return the cells of a line, without quotes and trailing empty cells. Raises ModelUnusable."""
    if separator == " ":
        return line.split()
    try:
        [raw_cells] = csv.reader([line], delimiter=separator, skipinitialspace=True)
    except csv.Error as error:
        raise ModelUnusable(f"it is not a table: {error}") from None
    cells = [cell.strip() for cell in raw_cells]
    while cells and not cells[-1]:
        cells.pop()
    return cells


def _numbers(rows: list[_Row], notation: TableNotation) -> list[list[float]]:
    """Return the numbers of each row below the headers. Raises ModelUnusable."""
    title: list[str] = []
    while rows and _is_header(rows, notation):
        title = rows[0].cells
        rows = rows[1:]
    if title and not title[0] and _is_index_column([row.cells[0] for row in rows]):
        rows = [_Row(row.line, row.cells[1:]) for row in rows]
    table: list[list[float]] = []
    for line, cells in rows:
        wrong = _first_non_number(cells, notation)
        if wrong is not None:
            raise ModelUnusable(f"line {line}{_problem(wrong, notation)}")
        if table and len(cells) != len(table[0]):
            raise ModelUnusable(
                f"line {line} has {len(cells)} numbers, but other lines have {len(table[0])}"
            )
        table.append([notation.number(cell) or 0 for cell in cells])
    return table


def _is_header(rows: Sequence[_Row], notation: TableNotation) -> bool:
    """Return whether the first row is a header: it is mostly text, or it numbers the columns."""
    cells, *others = (row.cells for row in rows)
    numbers = [cell for cell in cells if _is_like_a_number(cell, notation)]
    if cells[0] == "#" or 2 * len(numbers) <= len(
        [cell for cell in cells if not is_placeholder(cell)]
    ):
        return True  # numpy starts a header with #
    counted = [str(at) for at in range(len(numbers))]
    if numbers != counted or not others:
        return False
    # pandas numbers unnamed columns 0, 1, 2. But a row `0, 1` may well be an example, so further evidence is needed: an
    # empty first cell, or at least three columns above data with decimals.
    return not cells[0] or (len(counted) > 2 and all("." in row[-1] for row in others))


def _is_index_column(cells: Sequence[str]) -> bool:
    """Return whether a column without a heading is a pandas index: distinct whole numbers."""
    return all(map(str.isdecimal, cells)) and len(set(cells)) == len(cells)


def _is_like_a_number(cell: str, notation: TableNotation) -> bool:
    return notation.number(cell) is not None or bool(notation.ambiguity(cell))


def _first_non_number(cells: Sequence[str], notation: TableNotation) -> str | None:
    """Return the first cell that is not a number; None if all cells are numbers."""
    return next((cell for cell in cells if notation.number(cell) is None), None)


def _problem(cell: str, notation: TableNotation) -> str:
    ambiguity = notation.ambiguity(cell)
    if ambiguity:
        return f" has {cell}, which {ambiguity}; save the table without thousands separators"
    return f" has {cell[:CELL_CHARACTERS]!r}, which is not a number"
