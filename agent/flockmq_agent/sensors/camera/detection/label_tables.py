"""Parses class names from a table of several columns, such as the CSV file of a sound classifier. This does no I/O.

The heading says which column has the names, and which the class numbers; without the latter, rows are counted. A plain
table of a number and a name is left to `label_notations.py`.
"""

from __future__ import annotations

import csv
import re
from typing import Final

__all__ = ["in_table"]

SEPARATORS: Final = ",;|\t"
NAME_HEADINGS: Final = (
    "displayname",
    "name",
    "classname",
    "labelname",
    "commonname",
    "label",
    "class",
    "category",
)
"""Headings of the column with the names, without spaces and punctuation, in order of preference."""
NUMBER_HEADINGS: Final = (
    "index",
    "idx",
    "classindex",
    "number",
    "classid",
    "labelid",
    "id",
    "",
    "label",
    "class",
)
"""Headings of the column with the class numbers. pandas leaves the heading of its index empty."""


def in_table(lines: list[str]) -> dict[int, str]:
    """Return class number to name; empty if the lines are no such table.

    Raises:
        ValueError: They are a table, but its names cannot be told. The message is meant for the user.
    """
    for separator in SEPARATORS if len(lines) > 1 else ():
        heading, *rows = (_cells(line, separator, skips_spaces=True) for line in lines)
        columns = {re.sub(r"[\W_]", "", cell).lower(): at for at, cell in enumerate(heading)}
        numbers = [columns[each] for each in NUMBER_HEADINGS if each in columns]
        numbers = [
            at for at in numbers if all("".join(row[at : at + 1]).isdecimal() for row in rows)
        ]
        names = [columns[each] for each in NAME_HEADINGS if each in columns]
        names = [at for at in names if at not in numbers]
        is_plain = len(heading) == 2 and any(
            all("".join(row[at : at + 1]).isdecimal() for row in rows) for at in (0, 1)
        )
        if names and len(heading) > 1 and not is_plain:
            return _read(lines[1:], rows, len(heading), names[0], numbers[0] if numbers else None)
        _check_columns(lines, separator)
    return {}


def _cells(line: str, separator: str, *, skips_spaces: bool) -> list[str]:
    return next(csv.reader([line], delimiter=separator, skipinitialspace=skips_spaces))


def _read(
    lines: list[str], rows: list[list[str]], columns: int, name_at: int, number_at: int | None
) -> dict[int, str]:
    """Return the names in a column. Raises ValueError."""
    names: dict[int, str] = {}
    for line, row in zip(lines, rows, strict=True):
        if len(row) > columns:
            raise ValueError(
                f"{line[:80]!r} has more columns than the heading; put double quotes around a name with a comma"
            )
        if len(row) <= name_at or not row[name_at].strip():
            raise ValueError(f"{line[:80]!r} has no name; write one on each line")
        number = len(names) if number_at is None else int(row[number_at])
        if number in names:
            raise ValueError(f"class {number} has several names; keep one")
        names[number] = row[name_at]
    return names


def _check_columns(lines: list[str], separator: str) -> None:
    """Raise ValueError for a table with more than two columns. A separator before a space is part of a name."""
    rows = (_cells(line, separator, skips_spaces=False) for line in lines)
    columns = {sum(not cell.startswith(" ") for cell in row) for row in rows}
    if len(columns) == 1 and min(columns) > 2:
        raise ValueError(
            f"{lines[0][:80]!r} has {min(columns)} columns; write a heading in which one is called name, or keep only "
            "the number and the name"
        )
