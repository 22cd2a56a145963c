"""Keeps a dictionary within a limit, by evicting the entry that was stored longest ago."""

from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


def store_newest(table: dict[K, V], key: K, value: V, entries_max: int) -> None:
    """Store an entry as the last one, also if its key is known. Evict the first one if that makes too many."""
    table.pop(key, None)
    table[key] = value
    if len(table) > entries_max:
        del table[next(iter(table))]
