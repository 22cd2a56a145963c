"""The result of a benchmark, as JSON and as a table.

All benchmarks share one shape: `{name, machine, systems: {system: {figure: value}}, ratios: {figure: value}}`. If a
figure could not be measured, its value is a text with the reason. Lost messages are listed under `problems`, and the
command then exits with status 1.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from bench.common.machine import facts
from bench.common.targets import verdict

__all__ = ["BenchResult", "Figure", "show", "text"]

Figure = float | int | str | bool | None
"""Names of figures end in their unit; a text explains a missing number."""
COLUMNS_MAX: Final = 6
"""The columns of figures that fit into 80 characters; a wider table is printed in parts."""


@dataclass(slots=True)
class BenchResult:
    """One run of one benchmark."""

    name: str
    systems: dict[str, dict[str, Figure]] = field(default_factory=dict)
    ratios: dict[str, Figure] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    """Sentences about what went wrong, such as lost or reordered messages."""
    machine: dict[str, Figure] = field(default_factory=facts)
    runs: list[dict[str, Any]] = field(default_factory=list)
    """In a comparison of two checkouts, this checkout's single runs as JSON."""

    def add(self, system: str, **figures: Figure) -> None:
        """Add figures of a system."""
        self.systems.setdefault(system, {}).update(figures)

    def json(self) -> dict[str, Any]:
        """Return what `--json` prints."""
        return {
            "name": self.name,
            "machine": self.machine,
            "systems": self.systems,
            "ratios": self.ratios,
            "problems": self.problems,
        } | ({"runs": self.runs} if self.runs else {})


def text(value: Figure) -> str:
    """Format a figure: three digits, or the whole number if it is large."""
    if value is None:
        return "-"
    if isinstance(value, float):
        return f"{value:,.0f}" if abs(value) >= 1_000 else f"{value:.3g}"
    return f"{value:,}" if isinstance(value, int) and not isinstance(value, bool) else str(value)


def show(result: BenchResult, console: Console) -> None:
    """Print figures and ratios. Systems or figures, whichever are more numerous, become the rows."""
    figures = list(dict.fromkeys(key for row in result.systems.values() for key in row))
    cells = {
        (name, figure): text(value)
        for name, row in result.systems.items()
        for figure, value in row.items()
    }
    rows, columns = list(result.systems), figures
    if len(columns) > len(rows):
        rows, columns = columns, rows
        cells = {(figure, name): text for (name, figure), text in cells.items()}
    machine = result.machine
    parts: list[RenderableType] = [
        Text(
            f"{result.name} (load {machine['load_before']}, reference loop {machine['million_rounds_ms']} ms)"
        )
    ]
    for start in range(0, len(columns), COLUMNS_MAX):
        table, shown = Table(), columns[start : start + COLUMNS_MAX]
        table.add_column("", overflow="fold")
        for column in shown:
            table.add_column(column.replace("_", " "), justify="right", overflow="fold")
        for row in rows:
            table.add_row(row, *(cells.get((row, column), "") for column in shown))
        parts.append(table)
    if result.ratios:
        ratios = Table("ratio", "value", "target")
        for figure, value in result.ratios.items():
            ratios.add_row(figure, text(value), verdict(result.name, figure, value))
        parts.append(ratios)
    parts += [Text(problem, style="red") for problem in result.problems]
    console.print(Group(*parts))
