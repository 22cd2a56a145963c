"""Writes the table of rights in docs/features/access.md from `acl/rights.py`: `python -m tools.rights`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from flockmq_broker.security.acl.rights import RIGHTS, Right

__all__ = ["PAGE", "table", "with_table"]

PAGE: Final = Path(__file__).parent.parent / "docs" / "features" / "access.md"
START: Final = "| what |"


def table() -> str:
    """Return the table in Markdown."""
    lines = [f"| what | {' | '.join(RIGHTS)} |", "|---" * (len(RIGHTS) + 1) + "|"]
    for right in Right:
        cells = ("yes" if right in rights else "no" for rights in RIGHTS.values())
        lines.append(f"| {right} | {' | '.join(cells)} |")
    return "\n".join(lines)


def with_table(page: str) -> str:
    """Return the page with the present table."""
    before, _, rest = page.partition(f"\n{START}")
    _, _, after = rest.partition("\n\n")
    return f"{before}\n{table()}\n\n{after}"


if __name__ == "__main__":
    PAGE.write_text(with_table(PAGE.read_text()))
