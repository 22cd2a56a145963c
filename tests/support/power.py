"""Disks that lose power, fill up or stall: what they hold afterwards."""

import errno
import os
import threading
from contextlib import closing
from pathlib import Path

from flockmq_broker.storage.store.state_store import Store
from tests.support.waiting import DEADLINE_S

SECTOR_BYTES = 512
"""Disks write so much, or a multiple of it, completely or not at all."""


class Disk:
    """What a power cut leaves: the files as they were when the last good sync began, and what happens to the rest."""

    def __init__(self, monkeypatch, directory):
        self.directory = directory
        self.synced = {}
        self.failing = False
        monkeypatch.setattr("flockmq_broker.base.files.journal._sync", self._sync)
        monkeypatch.setattr(Store, "start_sync", lambda *_: False)  # so that a thread calls it

    def _sync(self, file):
        if self.failing:
            raise OSError(errno.EIO, "Input/output error")
        self.snapshot()
        os.fsync(file)

    def snapshot(self):
        paths = sorted(self.directory.glob("mesh.*"))
        self.synced = {path.name: path.read_bytes() for path in paths}

    def cut_power(self, to, reached=lambda _: False):
        """The disk afterwards. `reached` tells which sectors of the journals have reached it that were written later.

        It is called with 0 for the first of them, and so on.
        """
        to.mkdir()
        for name, data in self.synced.items():
            left = data
            if name.startswith("mesh.journal") and (self.directory / name).exists():
                now = (self.directory / name).read_bytes()
                size = max(len(data), len(now))
                left, now = bytearray(data.ljust(size, b"\0")), now.ljust(size, b"\0")
                places = [slice(at, at + SECTOR_BYTES) for at in range(0, size, SECTOR_BYTES)]
                later = [place for place in places if left[place] != now[place]]
                for number, place in enumerate(later):
                    if reached(number):
                        left[place] = now[place]
            (to / name).write_bytes(left)
        return closing(Store(to))


class FullDisk:
    """A disk that takes `room` bytes more of the journals in a directory, then none; None: as many as there come."""

    def __init__(self, monkeypatch, directory):
        self.directory = directory
        self.room = None
        monkeypatch.setattr("flockmq_broker.base.files.journal._write", self._write)

    def _write(self, file, data, at):
        path = Path(f"/proc/self/fd/{file}").readlink()
        if self.room is None or not path.is_relative_to(self.directory):
            return os.pwrite(file, data, at)
        if not self.room:
            raise OSError(errno.ENOSPC, "No space left on device")
        written = os.pwrite(file, data[: self.room], at)
        self.room -= written
        return written


class StallingDisk(FullDisk):
    """A disk on which the writes of the journals in a directory block, from `stall` until `resume`."""

    def __init__(self, monkeypatch, directory):
        super().__init__(monkeypatch, directory)
        self._changed = threading.Condition()
        self._free_writes = float("inf")

    def stall(self):
        self.resume(0)

    def resume(self, writes=float("inf")):
        with self._changed:
            self._free_writes = writes
            self._changed.notify_all()

    def _write(self, file, data, at):
        if any(data) and Path(f"/proc/self/fd/{file}").readlink().is_relative_to(self.directory):
            with self._changed:
                assert self._changed.wait_for(lambda: self._free_writes, DEADLINE_S), (
                    "never resumed"
                )
                self._free_writes -= 1
        return super()._write(file, data, at)
