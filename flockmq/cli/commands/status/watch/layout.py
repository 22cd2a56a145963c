"""The screen layout of `flockmq status --watch`, for a terminal of any size.

Tables are stacked vertically; on terminals of at least WIDE_COLUMNS, the topics table is next to the others. The
selected table has first claim on spare lines.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.console import Console, Group
from rich.layout import Layout
from rich.text import Text

from flockmq.cli.output.problem_text import health_verdict, in_full, in_one_line
from flockmq.cli.output.text import count_of, printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import OverflowMethod, RenderableType

    from flockmq.cli.commands.status.watch.tables import SortableTable
    from flockmq.cli.commands.status.watch.view_model import FleetOverview

WIDE_COLUMNS: Final = 150
HEADER_LINES: Final = 3
"""Height of the header, not counting the lines for problems."""
PROBLEM_LINES_FRACTION: Final = 1 / 3
"""Maximum fraction of the screen for the worst problems, to leave space for the tables. `flockmq status` lists all."""
KEYS: Final = "q quit   left/right sort   up/down scroll   tab next table"


def on_screen(
    overview: FleetOverview,
    sheets: Sequence[SortableTable],
    active: int,
    size: tuple[int, int],
    *,
    problem: str = "",
    overflow: OverflowMethod = "ellipsis",
) -> Layout:
    """Return the layout of the whole screen.

    Args:
        overview: The data to show.
        sheets: The tables of devices, links and topics.
        active: Index of the selected table.
        size: Columns and lines of the terminal.
        problem: Why the overview is stale; empty if it is current.
        overflow: How to shorten text that is too long.
    """
    columns, lines = size
    wrapping = Console(width=columns)
    problems = [
        line
        for fleet_problem in overview.problems
        for line in in_one_line(fleet_problem).wrap(wrapping, columns)
    ]
    del problems[int(lines * PROBLEM_LINES_FRACTION) :]
    free_lines = max(0, lines - HEADER_LINES - len(problems) - 1)
    body = Layout()
    if columns < WIDE_COLUMNS:
        body.update(_stacked(sheets, active, free_lines, overflow))
    else:
        *left, right = sheets
        body.split_row(
            Layout(_stacked(left, active, free_lines, overflow)),
            Layout(_stacked([right], active - len(left), free_lines, overflow)),
        )
    screen = Layout()
    above = header(overview)
    for line in problems:
        above.append("\n").append_text(line)
    above.append(f"\n{printable(problem)}", "red")
    above.no_wrap, above.overflow = True, overflow
    screen.split_column(
        Layout(above, size=lines - free_lines - 1),
        body,
        Layout(Text(KEYS, "dim", no_wrap=True), size=1),
    )
    return screen


def as_text(overview: FleetOverview, sheets: Sequence[SortableTable]) -> Group:
    """Return the complete view, for output that is not a terminal."""
    parts: list[RenderableType] = [header(overview), *map(in_full, overview.problems)]
    for sheet in sheets:
        parts += ["", sheet.table(len(sheet.rows), expand=False)]
    return Group(*parts)


def header(overview: FleetOverview) -> Text:
    """Return the two-line summary of the fleet."""
    kind = ", only a broker" if overview.site is None else f" of site {overview.site}"
    text = Text.assemble((printable(overview.device), "bold"), printable(kind))
    if overview.devices:
        up = sum(device.state == "up" for device in overview.devices)
        text.append(f"   {up} of {count_of(len(overview.devices), 'device')} up")
    text.append("   ").append_text(health_verdict(overview.problems))
    latency = overview.latency_ms
    text.append(f"\n{overview.messages_per_s:,} messages/s")
    for what, usual, word, worst in (
        ("inferences", latency.decision_p50, "p99", latency.decision_p99),
        ("round trips", latency.round_trip_p50, "at most", latency.round_trip_max),
    ):
        if usual is not None and worst is not None:
            text.append(f"   {what} {usual:.1f} ms, {word} {worst:.1f}")
    if overview.topics_problem:
        text.append(f"   topics are not counted: {printable(overview.topics_problem)}", "yellow")
    return text


def _stacked(
    sheets: Sequence[SortableTable], active: int, free_lines: int, overflow: OverflowMethod
) -> RenderableType:
    """Stack tables vertically, each with a heading and an empty line below."""
    rows = _allocate_lines(
        [len(sheet.rows) for sheet in sheets], max(0, free_lines - 2 * len(sheets) + 1), active
    )
    parts: list[RenderableType] = []
    for index, (sheet, rows_max) in enumerate(zip(sheets, rows, strict=True)):
        parts += [sheet.table(rows_max, active=index == active, overflow=overflow), ""]
    return Group(*parts)


def _allocate_lines(needs: Sequence[int], free_lines: int, first: int) -> list[int]:
    """Allocate lines to tables: equal quotas first, then spare lines to the table `first`, then to the others."""
    quotas = [min(need, free_lines // len(needs)) for need in needs]
    order = sorted(range(len(needs)), key=lambda index: index != first)
    for index in order:
        quotas[index] += min(needs[index] - quotas[index], free_lines - sum(quotas))
    return quotas
