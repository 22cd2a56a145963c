"""Updates `docs/benchmarks.md`, and lists the missed targets: `python -m bench.page chain.json heal.json ...`.

Takes what benchmarks print with `--json`. The page has two kinds of table that name their figures:

- In a list, each row is `| meaning | value | source |`. The source is a benchmark followed by a ratio, or by a system
  and a figure, as in: memory `device` `all_mb`.
- A grid has its benchmark in the corner. Its columns name systems and its rows figures, or the other way round. A name
  is what a cell has in backticks, or else the whole cell.

The paragraph after a table says where its figures come from, as in: `heal` (0.10.0, loop 8 ms). A table's figures of
one benchmark change together with that note, or not at all. A run with problems changes nothing.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.common.result import text
from bench.common.targets import TARGETS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.common.result import Figure

__all__ = ["PAGE", "Cell", "cells_of", "main", "origin_pattern"]

PAGE: Final = Path(__file__).parent.parent / "docs" / "benchmarks.md"
_QUOTED: Final = re.compile(r"`([^`]+)`")


class Cell(NamedTuple):
    """A cell of a table that shows a benchmark's figure."""

    row: int
    column: int
    benchmark: str
    names: tuple[str, ...]
    """A ratio; or a system and a figure, in either order."""


def cells_of(paragraph: str) -> Iterator[Cell]:
    """Yield the cells that name a figure, if the paragraph is a table."""
    if not paragraph.startswith("|"):
        return
    header, _, *rows = _split(paragraph)
    corner = _QUOTED.fullmatch(header[0])
    for number, row in enumerate(rows, 2):
        if corner:
            for column in range(1, len(header)):
                yield Cell(number, column, corner[1], (_name(row[0]), _name(header[column])))
        elif source := re.fullmatch(r"(\w+)((?: `[^`]+`)+)", row[-1]):
            yield Cell(number, 1, source[1], tuple(_QUOTED.findall(source[2])))


def origin_pattern(benchmark: str) -> str:
    """Return the pattern of the note that says where a benchmark's figures come from."""
    return rf"`{benchmark}`\s+\([^)]*\)"


def _split(table: str) -> list[list[str]]:
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in table.splitlines()]


def _name(cell: str) -> str:
    quoted = _QUOTED.search(cell)
    return quoted[1] if quoted else cell


def _figure(result: dict[str, Any], names: tuple[str, ...]) -> Figure:
    """Return a figure; None if its system has none of that name, or a text if it was not measured."""
    if len(names) == 1:
        ratio: Figure = result["ratios"].get(names[0])
        return "not measured" if ratio is None else ratio
    for system, figure in (names, names[::-1]):
        if system in result["systems"]:
            figures: dict[str, Figure] = result["systems"][system]
            is_measured = any(isinstance(each, int | float) for each in figures.values())
            return figures.get(figure) if is_measured else "not measured"
    return "not measured"


def _update(paragraphs: list[str], result: dict[str, Any]) -> Iterator[str]:
    """Put a result's figures into the page's paragraphs. Yields why a table stays as it is."""
    name, machine = result["name"], result["machine"]
    origin = f"`{name}` ({machine['flockmq']}, loop {machine['million_rounds_ms']:.0f} ms)"
    for number, paragraph in enumerate(paragraphs):
        cells = [cell for cell in cells_of(paragraph) if cell.benchmark == name]
        figures = {cell: _figure(result, cell.names) for cell in cells}
        if missing := [cell for cell in cells if isinstance(figures[cell], str)]:
            yield f"a table is not updated, since {', '.join(missing[0].names)} was not measured"
        elif cells:
            rows, lines = _split(paragraph), paragraph.splitlines()
            for cell, figure in figures.items():
                rows[cell.row][cell.column] = text(figure)
                lines[cell.row] = f"| {' | '.join(rows[cell.row])} |"
            paragraphs[number] = "\n".join(lines)
            paragraphs[number + 1] = re.sub(origin_pattern(name), origin, paragraphs[number + 1])


def _missed_targets(result: dict[str, Any]) -> list[str]:
    return [
        f"{ratio} ({target.meaning}) is {text(value)}; {target.judge(value)}"
        for ratio, target in TARGETS.get(result["name"], {}).items()
        if isinstance(value := result["ratios"].get(ratio), int | float)
        and not target.is_met(value)
    ]


def main() -> int:
    """Put the results that the command line names into the page."""
    paragraphs = PAGE.read_text().split("\n\n")
    for path in map(Path, sys.argv[1:]):
        data = path.read_text()
        if not data:
            continue  # the benchmark could not run and has reported why
        result = json.loads(data)
        findings = result["problems"] or list(_update(paragraphs, result))
        for finding in (*findings, *_missed_targets(result)):
            sys.stdout.write(f"{result['name']}: {finding}\n")
    PAGE.write_text("\n\n".join(paragraphs))
    return 0


if __name__ == "__main__":
    sys.exit(main())
