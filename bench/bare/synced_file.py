"""A file that bare programs store messages in. It is synced like a device's store."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Final, cast

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.storage.store.background_sync import BackgroundSync

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.bare.variants import Variant
    from flockmq_broker.storage.store.state_store import Store

__all__ = ["SyncedFile"]

_FILE_BYTES: Final = 4 << 20


class SyncedFile:
    """A message file in which each sync covers all earlier writes. `variant` may skip syncs or writes."""

    def __init__(self, path: str, variant: Variant) -> None:
        self.variant = variant
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT)
        os.write(self._file, bytes(_FILE_BYTES))  # preallocate, so that syncs write no metadata
        os.fsync(self._file)
        self._at = 0
        self._background = BackgroundSync(cast("Store", self), self._on_end)
        self._syncing: list[Callable[[], None]] = []
        self._next: list[Callable[[], None]] = []

    def write(self, data: bytes) -> None:
        """Write data, which then survives a crash of this process."""
        if not self.variant.stores:
            return
        if self._at + len(data) > _FILE_BYTES:
            self._at = 0
        self._at += os.pwrite(self._file, data, self._at)

    def sync(self, then: Callable[[], None]) -> None:
        """Call `then` when all earlier writes are synced."""
        if not self.variant.syncs:
            then()
            return
        self._next.append(then)
        if not self._syncing:
            self._start()

    def _start(self) -> None:
        self._syncing, self._next = self._next, []
        self._background.start()

    def _on_end(self, error: StoreFailed | None) -> None:
        if error is not None:
            sys.exit(str(error))
        ended, self._syncing = self._syncing, []
        if self._next:
            self._start()
        for then in ended:
            then()

    # Called by `BackgroundSync`.

    def start_sync(self, start: Callable[[list[int]], None]) -> bool:
        """Have the kernel sync the file."""
        start([self._file])
        return True

    def end_sync(self, error: OSError | None) -> None:
        """Raise the error of a sync."""
        if error is not None:
            raise StoreFailed(str(error))
