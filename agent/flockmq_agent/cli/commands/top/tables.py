"""The tables of `flockmq status --watch`: their columns, and how the user has sorted and scrolled them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rich.table import Table
from rich.text import Text

from flockmq_agent.cli.output.text import printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import OverflowMethod

    from flockmq_agent.cli.commands.top.view_model import Picture

__all__ = ["Sheet", "fill", "sheets"]

STATES: Final = ("lost", "down", "unknown", "unheard", "stopped", "up")
"""In the order in which they need attention."""
STYLES: Final = {"lost": "bold red", "down": "bold red", "up": "green"}


class Column(NamedTuple):
    """A column of a table."""

    heading: str
    field: str
    """Of the rows."""
    digits: int | None = None
    """Digits after the decimal point; None: no number."""
    grows: bool = False
    """Whether the column takes the rest of the width. It is the last one, so that the others stay where they are."""

    def rank(self, row: Any) -> Any:
        """Return the key by which rows are sorted. What is shown as equal is equal, so that rows keep their places."""
        value = getattr(row, self.field)
        if self.digits is not None:
            return 1.0 if value is None else -round(value, self.digits)
        if self.field == "state":
            return STATES.index(value) if value in STATES else -1
        return list(value.items()) if isinstance(value, dict) else value

    def cell(self, row: Any) -> Text:
        """Return what the row shows in this column."""
        value = getattr(row, self.field)
        if value is None:
            return Text()
        if self.digits is not None:
            return Text(f"{value:,.{self.digits}f}")
        if isinstance(value, tuple):
            value = " - ".join(value)
        elif isinstance(value, dict):
            value = ", ".join(f"{name} {version}" for name, version in value.items())
        return Text(printable(value), STYLES.get(value, "") if self.field == "state" else "")


class Sheet:
    """A table that can be sorted and scrolled.

    Args:
        columns: Its columns.
        sorted_by: The column by which it is sorted at first.
        named_by: The column that names the rows.
    """

    def __init__(self, columns: Sequence[Column], *, sorted_by: int, named_by: int = 0) -> None:
        self.columns = columns
        self.sorted_by = sorted_by
        self._named_by = named_by
        self.rows: Sequence[Any] = ()
        self._first = 0
        """The first row that is shown."""

    def sort(self, step: int) -> None:
        """Sort by the next column, or the one before."""
        self.sorted_by = (self.sorted_by + step) % len(self.columns)
        self._first = 0

    def scroll(self, step: int) -> None:
        """Scroll by some rows."""
        self._first = max(0, self._first + step)

    def table(
        self,
        rows_max: int,
        *,
        expand: bool = True,
        active: bool = False,
        overflow: OverflowMethod = "ellipsis",
    ) -> Table:
        """Return the table.

        Args:
            rows_max: As many rows as fit.
            expand: Whether a column that grows takes the whole width.
            active: Mark the heading of the column that the arrow keys change.
            overflow: What to do with text that is too long.
        """
        rows = sorted(self.rows, key=self.columns[self.sorted_by].rank)
        self._first = min(self._first, max(0, len(rows) - rows_max))
        shown = rows[self._first : self._first + rows_max]
        grows = any(column.grows for column in self.columns)
        table = Table(box=None, pad_edge=False, expand=expand and grows, padding=(0, 2, 0, 0))
        for index, column in enumerate(self.columns):
            marked = active and index == self.sorted_by
            heading = Text(column.heading, "bold reverse" if marked else "bold")
            if index == self._named_by and len(shown) < len(rows):
                which = f"{self._first + 1}-{self._first + len(shown)}" if shown else "0"
                heading.append(f" {which} of {len(rows)}")
            table.add_column(
                heading,
                justify="left" if column.digits is None else "right",
                no_wrap=True,
                overflow=overflow,
                ratio=1 if column.grows else None,
            )
        for row in shown:
            table.add_row(*(column.cell(row) for column in self.columns))
        return table


def sheets() -> tuple[Sheet, Sheet, Sheet]:
    """Return the tables of devices, links and topics, without rows."""
    return (
        Sheet(
            (
                Column("device", "name"),
                Column("state", "state"),
                Column("cpu %", "cpu_percent", 0),
                Column("MB", "memory_mb", 0),
                Column("inference ms", "decision_ms", 1),
                Column("models", "models", grows=True),
            ),
            sorted_by=1,
        ),
        Sheet(
            (
                Column("link", "devices"),
                Column("state", "state"),
                Column("round trip ms", "round_trip_ms", 1),
                Column("queued", "queued", 0),
                Column("dropped", "dropped", 0),
            ),
            sorted_by=1,
        ),
        Sheet(
            (
                Column("messages/s", "messages_per_s", 1),
                Column("bytes/s", "bytes_per_s", 0),
                Column("topic", "topic", grows=True),
            ),
            sorted_by=0,
            named_by=2,
        ),
    )


def fill(tables: Sequence[Sheet], picture: Picture) -> None:
    """Put a picture into the tables."""
    for table, rows in zip(tables, (picture.devices, picture.links, picture.topics), strict=True):
        table.rows = rows
