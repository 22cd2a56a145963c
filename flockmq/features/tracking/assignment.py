"""Solves the linear assignment problem for sparse costs, such as those of detections and the tracks near them.

Rows are added one at a time. Each takes the cheapest way to a free column, on which it may displace other rows (the
shortest augmenting path). Each row has a column of its own that stands for staying unassigned. Prices on the columns
keep the cost of every displacement from being negative, so Dijkstra's algorithm finds that way. The search visits only
rows that compete for the same columns, so objects that are far apart cost linear time.

Source: Jonker and Volgenant 1987.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence


def assign(options: Sequence[Sequence[tuple[float, int]]], miss_cost: float) -> dict[int, int]:
    """Return the assignment with the least total cost, as the column of each row that has one.

    Args:
        options: For each row, the (cost, column) of the pairs that are allowed. Costs are finite and may be negative;
            columns are not negative.
        miss_cost: The finite cost of a row that stays unassigned. A column stays unassigned for free.
    """
    solver = _Solver([(*pairs, (miss_cost, ~row)) for row, pairs in enumerate(options)])
    for row in range(len(options)):
        solver.add(row)
    return {row: column for row, column in solver.column_of.items() if column >= 0}


class _Step(NamedTuple):
    """The last step of a path: `row` takes `column` for `cost`."""

    length: float
    """The length of the whole path, prices included."""
    column: int
    row: int
    cost: float


class _Solver:
    """The optimal assignment of the rows that have been added."""

    def __init__(self, options: Sequence[Sequence[tuple[float, int]]]) -> None:
        self._options = options
        self.column_of: dict[int, int] = {}
        self._taken: dict[int, _Step] = {}
        """By column: the step in which its row took it."""
        self._prices: dict[int, float] = {}
        """By column: a surcharge with which every row's own column is its cheapest. Free columns have none."""

    def add(self, row: int) -> None:
        """Assign one more row, and move the rows that it displaces."""
        last, reached = self._search(row)
        for column, step in reached.items():
            self._prices[column] = self._prices.get(column, 0.0) + last.length - step.length
        vacant: int | None = last.column
        while vacant is not None:
            step = self._taken[vacant] = reached[vacant]
            vacant = self.column_of.get(step.row)
            self.column_of[step.row] = step.column

    def _search(self, row: int) -> tuple[_Step, dict[int, _Step]]:
        """Return the last step of the shortest path to a free column, and the best step to each column reached."""
        reached: dict[int, _Step] = {}
        frontier: list[_Step] = []
        length = 0.0
        while True:
            for cost, column in self._options[row]:
                if column not in reached:
                    price = self._prices.get(column, 0.0)
                    heappush(frontier, _Step(length + cost + price, column, row, cost))
            step = heappop(frontier)
            while step.column in reached:
                step = heappop(frontier)
            reached[step.column] = step
            displaced = self._taken.get(step.column)
            if displaced is None:
                return step, reached
            row = displaced.row
            length = step.length - displaced.cost - self._prices[step.column]
