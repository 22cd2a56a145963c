"""Arranges what `flockmq status --watch` shows on a terminal of any size.

Tables are one below the other; from WIDE_COLUMNS on, the topics are beside the others. The table that the user has
chosen gets the room that it needs first.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.console import Console, Group
from rich.layout import Layout
from rich.text import Text

from flockmq_agent.cli.output.problem_text import answer, in_full, in_one_line
from flockmq_agent.cli.output.text import count_of, printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import OverflowMethod, RenderableType

    from flockmq_agent.cli.commands.top.tables import Sheet
    from flockmq_agent.cli.commands.top.view_model import Picture

__all__ = ["as_text", "header", "on_screen"]

WIDE_COLUMNS: Final = 150
HEADER_LINES: Final = 3
"""Without problems."""
PROBLEM_LINES_SHARE: Final = 1 / 3
"""Of the screen, for the worst ones, so that there is room for the tables; `flockmq status` has all."""
KEYS: Final = "q quit   left/right sort   up/down scroll   tab next table"


def on_screen(
    picture: Picture,
    sheets: Sequence[Sheet],
    active: int,
    size: tuple[int, int],
    *,
    problem: str = "",
    overflow: OverflowMethod = "ellipsis",
) -> Layout:
    """Return the whole screen.

    Args:
        picture: What to show.
        sheets: The tables of devices, links and topics.
        active: The table that the user has chosen.
        size: Columns and lines of the terminal.
        problem: Why the picture is old.
        overflow: What to do with text that is too long.
    """
    columns, lines = size
    wrapping = Console(width=columns)
    problems = [
        line for each in picture.problems for line in in_one_line(each).wrap(wrapping, columns)
    ]
    del problems[int(lines * PROBLEM_LINES_SHARE) :]
    room = max(0, lines - HEADER_LINES - len(problems) - 1)
    body = Layout()
    if columns < WIDE_COLUMNS:
        body.update(_stacked(sheets, active, room, overflow))
    else:
        *left, right = sheets
        body.split_row(
            Layout(_stacked(left, active, room, overflow)),
            Layout(_stacked([right], active - len(left), room, overflow)),
        )
    screen = Layout()
    above = header(picture)
    for line in problems:
        above.append("\n").append_text(line)
    above.append(f"\n{printable(problem)}", "red")
    above.no_wrap, above.overflow = True, overflow
    screen.split_column(
        Layout(above, size=lines - room - 1), body, Layout(Text(KEYS, "dim", no_wrap=True), size=1)
    )
    return screen


def as_text(picture: Picture, sheets: Sequence[Sheet]) -> Group:
    """Return everything, for output that is no terminal."""
    parts: list[RenderableType] = [header(picture), *map(in_full, picture.problems)]
    for sheet in sheets:
        parts += ["", sheet.table(len(sheet.rows), expand=False)]
    return Group(*parts)


def header(picture: Picture) -> Text:
    """Return two lines about the whole fleet."""
    kind = ", only a broker" if picture.site is None else f" of site {picture.site}"
    text = Text.assemble((printable(picture.device), "bold"), printable(kind))
    if picture.devices:
        up = sum(device.state == "up" for device in picture.devices)
        text.append(f"   {up} of {count_of(len(picture.devices), 'device')} up")
    text.append("   ").append_text(answer(picture.problems))
    latency = picture.latency_ms
    text.append(f"\n{picture.messages_per_s:,} messages/s")
    for what, usual, word, worst in (
        ("inferences", latency.decision_p50, "p99", latency.decision_p99),
        ("round trips", latency.round_trip_p50, "at most", latency.round_trip_max),
    ):
        if usual is not None and worst is not None:
            text.append(f"   {what} {usual:.1f} ms, {word} {worst:.1f}")
    if picture.topics_problem:
        text.append(f"   topics are not counted: {printable(picture.topics_problem)}", "yellow")
    return text


def _stacked(
    sheets: Sequence[Sheet], active: int, room: int, overflow: OverflowMethod
) -> RenderableType:
    """Return tables one below the other, each with a heading and an empty line below."""
    rows = _shares(
        [len(sheet.rows) for sheet in sheets], max(0, room - 2 * len(sheets) + 1), active
    )
    parts: list[RenderableType] = []
    for index, (sheet, rows_max) in enumerate(zip(sheets, rows, strict=True)):
        parts += [sheet.table(rows_max, active=index == active, overflow=overflow), ""]
    return Group(*parts)


def _shares(needs: Sequence[int], room: int, first: int) -> list[int]:
    """Divide the room for rows: each table gets an equal share, and what is left goes to the first, then to others."""
    shares = [min(need, room // len(needs)) for need in needs]
    order = sorted(range(len(needs)), key=lambda index: index != first)
    for index in order:
        shares[index] += min(needs[index] - shares[index], room - sum(shares))
    return shares
