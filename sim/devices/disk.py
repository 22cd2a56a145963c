"""The disk of a simulated device: real files, which can be full, stall, or lose power.

A power cut leaves each journal cut off somewhere after its last sync. All other files are synced by the step that
writes them, and such a step is never interrupted here; `tests/broker/storage` tests that.
"""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import sqlite3
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from flockmq_broker.base.files import secret_file
from flockmq_broker.storage.delivery_log import segments
from flockmq_broker.storage.store.database import Database
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.storage.store.write_thread import WriteThread
from sim.devices.machines import current

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from random import Random

    from sim.devices.releases import Release

__all__ = ["Disk", "folder_for_disks", "simulated_disks"]

BLOCKS: Final = 1 << 20
"""The size of a disk in blocks of 4 KiB."""
STALLS_S: Final = 0.01, 0.05, 0.05, 0.3, 1.5
"""How long a stalled commit waits before its data reaches the file, and how long afterwards."""
_MEMORY: Final = Path("/dev/shm")  # noqa: S108 - the folder in it has a random name


@contextmanager
def folder_for_disks() -> Iterator[Path]:
    """Yield a temporary folder, in memory if the system offers that."""
    memory = _MEMORY if _MEMORY.is_dir() else None
    with tempfile.TemporaryDirectory(prefix="flockmq-sim-", dir=memory) as folder:
        yield Path(folder)


class Disk:
    """The state folder of one device. Each process gets its own copy, so a killed one can change nothing."""

    def __init__(self, root: Path) -> None:
        self._root, self._copies = root, 0
        self.folder = root / "0"
        self.fillers = 0
        """The number of faults that keep the disk full."""
        self.stalls: list[Random] = []
        """The faults that stall its commits, each as its source of randomness."""
        self.unsynced: dict[int, tuple[int, int]] = {}
        """By inode of a journal: where its unsynced records begin and end."""

    def leave(self, power_cut: Random | None) -> None:
        """Go on with what a process leaves that ends now; in a power cut, if there is a source of randomness."""
        self._copies += 1
        before, self.folder = self.folder, self._root / str(self._copies)
        self.folder.mkdir(parents=True)
        for path in sorted(before.rglob("*")):
            copy = self.folder / path.relative_to(before)
            if path.is_dir():
                copy.mkdir(mode=0o700)
            elif not path.name.endswith("-shm"):
                shutil.copy(path, copy)
            unsynced = self.unsynced.get(path.stat().st_ino)
            if power_cut is not None and unsynced is not None and ".journal." in path.name:
                size = power_cut.choice([unsynced[0], power_cut.randint(*unsynced)])
                os.truncate(copy, size)
        self.unsynced.clear()


def _no_space() -> Exception:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _database_full() -> Exception:
    error = sqlite3.OperationalError("database or disk is full")
    error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_FULL, "SQLITE_FULL"
    return error


@contextmanager
def simulated_disks(disks: Mapping[str, Disk], releases: Iterable[Release]) -> Iterator[None]:
    """Send the writes of each machine through its disk, which `disks` has by the machine's name."""

    def disk() -> Disk:
        return disks[current().machine.name]

    def unless_full(original: Any, error: Callable[[], Exception]) -> Any:
        def guarded(*arguments: Any, **options: Any) -> Any:
            if any(each.fillers for each in disks.values()) and disk().fillers:
                raise error()
            return original(*arguments, **options)

        return guarded

    def write(file: int, data: bytes, at: int) -> int:
        if any(data):  # the zeros that are written ahead are no records
            unsynced, inode = disk().unsynced, os.fstat(file).st_ino
            unsynced[inode] = unsynced.get(inode, (at,))[0], at + len(data)
        return os.pwrite(file, data, at)

    def sync(file: int) -> None:
        disk().unsynced.pop(os.fstat(file).st_ino, None)

    def run(thread: WriteThread, commit: Callable[[], None]) -> bool:
        if not disk().stalls:
            commit()
            return True
        loop, (before_s, after_s) = (
            asyncio.get_running_loop(),
            disk().stalls[0].choices(STALLS_S, k=2),
        )

        def work() -> None:
            hidden = WriteThread(thread.on_late_end)
            hidden._write(commit)
            loop.call_later(after_s, end, hidden._outcomes.get())

        def end(outcome: Exception | None) -> None:
            thread._outcomes.put(outcome)
            thread.on_late_end()

        loop.call_later(before_s, work)
        return False

    def statvfs(_: object) -> SimpleNamespace:
        free = 0 if disk().fillers else BLOCKS
        return SimpleNamespace(f_flag=0, f_frsize=4096, f_blocks=BLOCKS, f_bavail=free)

    def in_memory(original: Any) -> Any:
        def load_copy(store: Store) -> Any:
            with patch.multiple(disk(), fillers=0, unsynced={}):
                return original(store)

        return load_copy

    replacements: list[tuple[object, str, object]] = [
        (segments, "_for_writing", unless_full(segments._for_writing, _no_space)),
        (segments, "_sync", lambda _: None),
        (secret_file, "_write_temporary", unless_full(secret_file._write_temporary, _no_space)),
        (Database, "write", unless_full(Database.write, _database_full)),
        (Store, "_load_copy", in_memory(Store._load_copy)),
        (os, "fsync", lambda _: None),
        (os, "statvfs", statvfs),
    ]
    for code in releases:
        replacements += [
            (code.journal, "_write", unless_full(write, _no_space)),
            (code.journal, "_sync", sync),
            (code.write_thread.WriteThread, "run", run),
            (code.sync.BackgroundSync, "_start_in_kernel", lambda _: False),
        ]
    with ExitStack() as stack:
        for owner, name, replacement in replacements:
            stack.enter_context(patch.object(owner, name, replacement))
        yield
