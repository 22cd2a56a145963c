"""The pieces of Markdown that the pages share."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

__all__ = ["link", "number", "table", "tables_without_repeats"]

REPEATED_WORDS_MAX: Final = 50
"""Up to this many words of another table are repeated, since they are read sooner than a link is followed."""


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or an empty string if there are no rows."""
    lines = [_row(row) for row in rows]
    return "\n".join([_row(header), "|---" * len(header) + "|", *lines]) if lines else ""


def tables_without_repeats(
    header: Sequence[str], sections: Mapping[str, Sequence[Sequence[str]]]
) -> dict[str, list[str]]:
    """Return each heading's table, and links in place of the rows that an earlier table has. Required rows stay."""
    shown: dict[str, Sequence[Sequence[str]]] = {}
    links: dict[str, list[str]] = {heading: [] for heading in sections}
    for heading, all_rows in sections.items():
        rows = all_rows
        for other, others in shown.items():
            repeats = [row for row in rows if row in others and "required" not in row]
            if sum(len(cell.split()) for row in repeats for cell in row) > REPEATED_WORDS_MAX:
                rows = [row for row in rows if row not in repeats]
                names = ", ".join(row[0] for row in repeats)
                links[heading].append(f"As for {link(other, other)}: {names}.")
        shown[heading] = rows
    return {heading: [table(header, rows), *links[heading]] for heading, rows in shown.items()}


def _row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in cells) + " |"


def link(text: str, heading: str) -> str:
    """Return a link to a heading of the same page."""
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{text}](#{anchor})"


def number(value: float) -> str:
    """Return a number with thousands separators, and without needless decimals."""
    return f"{value:,.12g}"
