"""Measures the memory that processes would take alone on a machine: each page counts once, whoever shares it.

The proportional set size would be smaller where other Python programs run, since these share the files.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = ["Memory", "memory_of"]

PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
ENTRY_BYTES: Final = 8
"""Size of one page's entry in /proc/PID/pagemap."""
PRESENT: Final = 1 << 63
OF_A_FILE: Final = 1 << 61
_OWN: Final = re.compile(r"^Pss_Anon: +(\d+) kB", re.MULTILINE)


class Memory(NamedTuple):
    """The memory of some processes, in MB."""

    own_mb: float
    """Anonymous memory: the pages that the processes have written."""
    files_mb: float
    """File-backed memory: programs and libraries. The kernel may drop these pages and read them again."""

    @property
    def all_mb(self) -> float:
        """The sum of anonymous and file-backed memory."""
        return self.own_mb + self.files_mb


def own_mb(pid: int) -> float:
    """Return a process's anonymous memory in MB. Raises OSError if it has ended."""
    (found,) = _OWN.findall(Path(f"/proc/{pid}/smaps_rollup").read_text())
    return int(found) * 1024 / 1e6


def memory_of(pids: Iterable[int]) -> Memory:
    """Return the memory of processes of this user. Raises OSError if one has ended."""
    own = 0.0
    files: set[tuple[str, str, int]] = set()
    for pid in pids:
        own += own_mb(pid)
        files.update(_file_pages(pid))
    return Memory(own, len(files) * PAGE_BYTES / 1e6)


def _file_pages(pid: int) -> Iterator[tuple[str, str, int]]:
    """Yield the pages of files that a process has mapped and used: device, inode and number."""
    with Path(f"/proc/{pid}/pagemap").open("rb") as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, _, offset, device, inode, *_ = line.split()
            if inode == "0":
                continue
            first, end = (int(address, 16) // PAGE_BYTES for address in addresses.split("-"))
            pagemap.seek(first * ENTRY_BYTES)
            entries = memoryview(pagemap.read((end - first) * ENTRY_BYTES)).cast("Q")
            for number, entry in enumerate(entries, int(offset, 16) // PAGE_BYTES):
                if entry & PRESENT and entry & OF_A_FILE:
                    yield device, inode, number
