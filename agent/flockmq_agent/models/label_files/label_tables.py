"""Parses class names from a table of several columns, such as the CSV file of a sound classifier. This does no I/O.

The heading says which column has the names, and which the class numbers; without the latter, rows are counted. A plain
table of a number and a name is left to `label_notations.py`. Title rows above either kind of table are skipped.
"""

from __future__ import annotations

import csv
import re
from typing import Final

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
OTHER_HEADINGS: Final = ("code", "mid", "key", "no", "nr", "synset", "description")
"""Other common column headings. Beside one of NAME_HEADINGS, they identify a row as the table's header."""
TITLE_LINES_MAX: Final = 10
"""Maximum number of title lines above a table, including empty lines. An estimate."""


def without_title(lines: list[str]) -> list[str]:
    """Return the lines from the start of a table, or all lines if there is no title above one.

    The surest start is a heading with two known columns, or the line above the first numbered row. A heading with a
    column `name` is the last resort. A class may be called `label`, so any other heading, or the row of class 0, counts
    only below lines that cannot be such rows.
    """
    headings = {*NAME_HEADINGS, *NUMBER_HEADINGS, *OTHER_HEADINGS} - {""}
    starts = []
    for separator in SEPARATORS:
        rows = [_cells(line, separator, skips_spaces=False) for line in lines]
        for at, row in enumerate(rows[: TITLE_LINES_MAX + 1]):
            below = [cells for cells in rows[at + 1 :] if any(cells)]
            if len(row) < 2 or 2 * sum(len(cells) > 1 for cells in below) <= len(below):
                continue
            keys = [_key(cell) for cell in row]
            is_heading = any(map(NAME_HEADINGS.__contains__, keys)) and not any(
                map(str.isdecimal, keys)
            )
            has_title = all(_filled(cells) < 2 for cells in rows[:at])
            is_above_numbers = _filled(row) > 1 and _begins_counting(rows[: at + 1], below)
            if is_above_numbers or (is_heading and sum(key in headings for key in keys) > 1):
                starts.append((0, at))
            elif has_title and (
                (is_heading and _filled(row) > 1) or _counts_from_zero([row, *below])
            ):
                starts.append((1, at))
            elif is_heading and _filled(row) > 1 and "name" in keys:
                starts.append((2, at))
    return lines[min(starts, default=(0, 0))[1] :]


def in_table(lines: list[str]) -> dict[int, str]:
    """Parse a table with a header row into names by class number; empty if the lines are not such a table.

    Raises:
        ValueError: They are a table, but its names cannot be told. The message is meant for the user.
    """
    for separator in SEPARATORS if len(lines) > 1 else ():
        heading, *rows = (_cells(line, separator, skips_spaces=True) for line in lines)
        columns = {_key(cell): at for at, cell in enumerate(heading)}
        numbers = [columns[heading] for heading in NUMBER_HEADINGS if heading in columns]
        numbers = [
            at for at in numbers if all("".join(row[at : at + 1]).isdecimal() for row in rows)
        ]
        names = [columns[heading] for heading in NAME_HEADINGS if heading in columns]
        names = [at for at in names if at not in numbers]
        is_plain = len(heading) == 2 and any(
            all("".join(row[at : at + 1]).isdecimal() for row in rows) for at in (0, 1)
        )
        if names and len(heading) > 1 and not is_plain:
            return _read(lines[1:], rows, len(heading), names[0], numbers[0] if numbers else None)
        _check_columns(lines, separator)
    return {}


def _cells(line: str, separator: str, *, skips_spaces: bool) -> list[str]:
    try:
        return next(csv.reader([line], delimiter=separator, skipinitialspace=skips_spaces))
    except csv.Error:
        raise ValueError(
            f"the line {line[:40]!r} is too long; write one name on each line"
        ) from None


def _key(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading).lower()


def _counts_from_zero(rows: list[list[str]]) -> bool:
    """Return whether the first or the last column has a number in each row, and begins with 0."""
    columns = ([row[at].strip() for row in rows] for at in (0, -1))
    return any(column[0] == "0" and all(map(str.isdecimal, column)) for column in columns)


def _begins_counting(above: list[list[str]], below: list[list[str]]) -> bool:
    """Return whether the first or the last column counts the rows `below` from 0 or 1, and has no number `above`."""
    for at in (0, -1):
        column = [row[at].strip() for row in below]
        is_counted = any(
            column == [str(first + offset) for offset in range(len(below))] for first in (0, 1)
        )
        if (
            is_counted
            and len(below) > 1
            and not any(row[at].strip().isdecimal() for row in above if row)
        ):
            return True
    return False


def _filled(row: list[str]) -> int:
    """Return the number of cells that are not empty. A separator before a space is part of a text."""
    return sum(bool(cell) and not cell.startswith(" ") for cell in row)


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
