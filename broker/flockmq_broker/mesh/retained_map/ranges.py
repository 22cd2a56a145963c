"""Range-based set reconciliation: fingerprints that find the few entries in which two large sets differ.

Source: Meyer, "Range-Based Set Reconciliation" (2023), with fixed ranges instead of chosen bounds.

A range contains all 64-bit keys that start with the same hexadecimal digits, and consists of sixteen narrower ranges,
one for each next digit. Its fingerprint is the sum of its entries' marks (64-bit hashes of topic and version) modulo
2^64. Sums are updated with each change, so a comparison never scans the set. A range of at most RANGE_LIST_MAX entries
is sent as a list instead. Ranges have at most sixteen digits, so the recursion ends whatever a neighbour claims.

The writer of entries can choose them so that their marks cancel out. These entries are then not reconciled; others are
not affected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import RANGE_LIST_MAX
from flockmq_broker.mesh.wire.hashes import HASH_MASK

if TYPE_CHECKING:
    from collections.abc import Iterator

Range = tuple[int, int]
"""(digits, prefix): all keys whose first hexadecimal digits are the prefix. (0, 0) contains everything."""

WIDTH: Final = 16
DIGITS: Final = 16
_BITS: Final = 4
_KEY_BITS: Final = DIGITS * _BITS

_Rows = dict[int, tuple[str, int]]
"""By key: the topic and the hash of its entry."""


def contains(within: Range, key: int) -> bool:
    """Return whether a range contains a key."""
    digits, prefix = within
    return key >> (_KEY_BITS - _BITS * digits) == prefix


class _Node:
    """A range in the tree: holds its rows, or sixteen subranges once it has more than RANGE_LIST_MAX rows."""

    __slots__ = ("children", "count", "rows", "total")

    def __init__(self) -> None:
        self.total = 0
        self.count = 0
        self.rows: _Rows = {}
        self.children: list[_Node] | None = None

    def split(self, shift: int) -> None:
        """Move the rows to sixteen children, by the digit of the key that `shift` selects."""
        self.children = [_Node() for _ in range(WIDTH)]
        for key, row in self.rows.items():
            child = self.children[key >> shift & (WIDTH - 1)]
            child.rows[key] = row
            child.total = (child.total + row[1]) & HASH_MASK
            child.count += 1
        self.rows = {}

    def items(self) -> Iterator[tuple[int, tuple[str, int]]]:
        yield from self.rows.items()
        for child in self.children or ():
            yield from child.items()


class RangeTree:
    """A radix tree of topics by key, with the fingerprint of every range."""

    __slots__ = ("_root",)

    def __init__(self) -> None:
        self._root = _Node()

    @property
    def total(self) -> int:
        """The fingerprint of the whole set."""
        return self._root.total

    def find(self, key: int) -> str | None:
        """Return the topic with this key, or None."""
        row = self._path(key)[-1].rows.get(key)
        return None if row is None else row[0]

    def put(self, key: int, topic: str, mark: int) -> None:
        """Add a topic, or replace the hash of its entry (`mark`)."""
        path = self._path(key)
        rows = path[-1].rows
        before = rows.get(key)
        rows[key] = (topic, mark)
        more, count = (mark, 1) if before is None else (mark - before[1], 0)
        for node in path:
            node.total = (node.total + more) & HASH_MASK
            node.count += count
        shift = _KEY_BITS - _BITS * len(path)
        if len(rows) > RANGE_LIST_MAX and shift >= 0:
            path[-1].split(shift)

    def remove(self, key: int) -> None:
        """Remove a key, which must be present."""
        path = self._path(key)
        _, mark = path[-1].rows.pop(key)
        for node in path:
            node.total = (node.total - mark) & HASH_MASK
            node.count -= 1
            if not node.count:
                node.children = None

    def sums_below(self, within: Range) -> list[int]:
        """Return the fingerprints of a range's sixteen subranges."""
        node, exact = self._locate(within)
        if exact and node.children is not None:
            return [child.total for child in node.children]
        sums = [0] * WIDTH
        shift = _KEY_BITS - _BITS * (within[0] + 1)
        for key, (_, mark) in self._rows(within):
            digit = key >> shift & (WIDTH - 1)
            sums[digit] = (sums[digit] + mark) & HASH_MASK
        return sums

    def listed(self, within: Range) -> list[tuple[int, str]] | None:
        """Return the (key, topic) pairs in a range, ordered; None if there are too many for a list."""
        node, exact = self._locate(within)
        if exact and node.count > RANGE_LIST_MAX:
            return None
        rows = sorted((key, topic) for key, (topic, _) in self._rows(within))
        return rows if len(rows) <= RANGE_LIST_MAX else None

    def items(self, within: Range) -> list[tuple[int, str]]:
        """Return the (key, topic) pairs in a range, in no particular order."""
        return [(key, topic) for key, (topic, _) in self._rows(within)]

    def _path(self, key: int) -> list[_Node]:
        """Return the nodes from the root to the leaf of a key."""
        node, shift = self._root, _KEY_BITS
        path = [node]
        while node.children is not None:
            shift -= _BITS
            node = node.children[key >> shift & (WIDTH - 1)]
            path.append(node)
        return path

    def _locate(self, within: Range) -> tuple[_Node, bool]:
        """Return the smallest node that contains a range, and whether it contains nothing else."""
        digits, prefix = within
        node = self._root
        for at in range(digits - 1, -1, -1):
            if node.children is None:
                return node, False
            node = node.children[prefix >> (_BITS * at) & (WIDTH - 1)]
        return node, True

    def _rows(self, within: Range) -> Iterator[tuple[int, tuple[str, int]]]:
        node, _ = self._locate(within)
        return ((key, row) for key, row in node.items() if contains(within, key))
