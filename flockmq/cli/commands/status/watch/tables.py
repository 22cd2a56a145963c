"""The sortable, scrollable tables of `flockmq status --watch`, and their columns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rich.table import Table
from rich.text import Text

from flockmq.cli.output.text import printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rich.console import OverflowMethod

    from flockmq.cli.commands.status.watch.view_model import FleetOverview

STATES: Final = ("lost", "down", "unknown", "unheard", "stopped", "up")
"""States in sort order, the most urgent first."""
STYLES: Final = {"lost": "bold red", "down": "bold red", "up": "green"}


class Column(NamedTuple):
    """A column of a table."""

    heading: str
    field: str
    """The row attribute that the column shows."""
    digits: int | None = None
    """Digits after the decimal point; None if the column is not numeric."""
    grows: bool = False
    """Whether the column fills the remaining width. Only the last column does, so that the others do not move."""

    def rank(self, row: Any) -> Any:
        """Return a row's sort key.

        Values that are displayed as equal compare equal, so that rows do not jump around.
        """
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


class SortableTable:
    """A table that can be sorted and scrolled.

    Args:
        columns: The table's columns.
        sorted_by: Index of the initial sort column.
        named_by: Index of the column that identifies a row.
    """

    def __init__(self, columns: Sequence[Column], *, sorted_by: int, named_by: int = 0) -> None:
        self.columns = columns
        self.sorted_by = sorted_by
        self._named_by = named_by
        self.rows: Sequence[Any] = ()
        self._first = 0
        """Index of the first visible row."""

    def sort(self, step: int) -> None:
        """Move the sort column by `step`."""
        self.sorted_by = (self.sorted_by + step) % len(self.columns)
        self._first = 0

    def scroll(self, step: int) -> None:
        """Scroll by `step` rows."""
        self._first = max(0, self._first + step)

    def table(
        self,
        rows_max: int,
        *,
        expand: bool = True,
        active: bool = False,
        overflow: OverflowMethod = "ellipsis",
    ) -> Table:
        """Render the visible rows.

        Args:
            rows_max: The number of rows that fit.
            expand: Whether a growing column fills the remaining width.
            active: Highlight the heading of the sort column, which the arrow keys change.
            overflow: How to shorten text that is too long.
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


def sheets() -> tuple[SortableTable, SortableTable, SortableTable]:
    """Return the tables of devices, links and topics, without rows."""
    return (
        SortableTable(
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
        SortableTable(
            (
                Column("link", "devices"),
                Column("state", "state"),
                Column("round trip ms", "round_trip_ms", 1),
                Column("queued", "queued", 0),
                Column("dropped", "dropped", 0),
            ),
            sorted_by=1,
        ),
        SortableTable(
            (
                Column("messages/s", "messages_per_s", 1),
                Column("bytes/s", "bytes_per_s", 0),
                Column("topic", "topic", grows=True),
            ),
            sorted_by=0,
            named_by=2,
        ),
    )


def fill(tables: Sequence[SortableTable], overview: FleetOverview) -> None:
    """Set the tables' rows from an overview."""
    for table, rows in zip(
        tables, (overview.devices, overview.links, overview.topics), strict=True
    ):
        table.rows = rows
