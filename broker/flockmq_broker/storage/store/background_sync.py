"""Syncs a store while the event loop goes on: by the kernel, or else in a thread.

The kernel syncs without a thread of this process: io_submit(2). A thread waits for Python's lock before and after each
sync, and so does the event loop. That delayed each message by 0.05 ms, and cost a fifteenth of its processor time, the
kernel's included (measured at 200 a second).

The thread is needed where the kernel does not offer this (some sandboxes, 32-bit processes and rare processors), and
after a failed sync, when only a checkpoint helps.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import struct
import sys
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.runtime.libc import libc
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.storage.threads import in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.storage.store.state_store import Store

__all__ = ["FILES_MAX", "BackgroundSync", "KernelSync"]

FILES_MAX: Final = 2
"""How many files are synced at once."""


class _Calls(NamedTuple):
    """The numbers of the system calls, for which C libraries have no functions."""

    setup: int
    destroy: int
    submit: int
    results: int


_CALLS: Final = {"x86_64": _Calls(206, 207, 209, 208), "aarch64": _Calls(0, 1, 2, 4)}
"""By processor, for 64-bit processes."""
_REQUEST: Final = struct.Struct("=QIIHhIQQqQII")
"""`struct iocb` of linux/aio_abi.h."""
_RESULT: Final = struct.Struct("=QQqq")
"""`struct io_event`: the third field is 0, or an error below it."""
_FDSYNC: Final = 3
_NOTIFY: Final = 1
"""Flag of a request whose end is reported to an eventfd."""


class KernelSync:
    """Syncs up to FILES_MAX files at a time.

    Args:
        on_end: Called in the event loop when all are synced, with the error of one that is not.

    Raises:
        OSError: The kernel does not offer this.
    """

    def __init__(self, on_end: Callable[[OSError | None], None]) -> None:
        calls = _CALLS.get(os.uname().machine)
        if calls is None or sys.maxsize < 1 << 32:
            raise OSError("unknown numbers of system calls")
        self._on_end = on_end
        self._files: list[int] = []
        """Those of the last requests."""
        self._left = 0
        """Files whose sync has not ended."""
        self._failure = 0
        """The error number of one that has failed."""
        self._requests = ctypes.create_string_buffer(FILES_MAX * _REQUEST.size)
        self._results = ctypes.create_string_buffer(FILES_MAX * _RESULT.size)
        places = (ctypes.addressof(self._requests) + _REQUEST.size * n for n in range(FILES_MAX))
        self._places = (ctypes.c_void_p * FILES_MAX)(*places)
        queue = ctypes.c_ulong(0)
        _checked(libc().syscall(calls.setup, FILES_MAX, ctypes.byref(queue)))
        self._submit, self._take_results, self._destroy = (
            partial(libc().syscall, ctypes.c_long(number), queue)
            for number in (calls.submit, calls.results, calls.destroy)
        )
        self._event = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        asyncio.get_running_loop().add_reader(self._event, self._on_event)

    def start(self, files: list[int]) -> None:
        """Sync these files. They may be closed meanwhile. The sync before must have ended.

        Raises:
            OSError: The kernel refuses the request, and would refuse others.
        """
        if files != self._files:
            self._files = files
            for number, file in enumerate(files):
                fields = 0, 0, 0, _FDSYNC, 0, file, 0, 0, 0, 0, _NOTIFY, self._event
                _REQUEST.pack_into(self._requests, number * _REQUEST.size, *fields)
        self._left, self._failure = len(files), 0
        if _checked(self._submit(len(files), self._places)) < len(files):
            raise OSError("only a part of the files was accepted")

    def close(self) -> None:
        """Free what the kernel holds for this."""
        asyncio.get_running_loop().remove_reader(self._event)
        os.close(self._event)
        self._destroy()

    def _on_event(self) -> None:
        os.eventfd_read(self._event)
        ended = _checked(self._take_results(0, FILES_MAX, self._results, None))
        for number in range(ended):
            result = _RESULT.unpack_from(self._results, number * _RESULT.size)[2]
            self._failure = -result or self._failure
        self._left -= ended
        if ended and not self._left:  # a notice may come late, with its result taken before
            failure = self._failure
            self._on_end(OSError(failure, os.strerror(failure)) if failure else None)


def _checked(result: int) -> int:
    """Return the result of a system call.

    Raises:
        OSError: It has failed.
    """
    if result < 0:
        failure = ctypes.get_errno()
        raise OSError(failure, os.strerror(failure))
    return result


class BackgroundSync:
    """The syncs of one store, one at a time.

    Args:
        store: The store.
        on_end: Called in the event loop after each sync, with the error if it has failed.
    """

    def __init__(self, store: Store, on_end: Callable[[StoreFailed | None], None]) -> None:
        self._store = store
        self._on_end = on_end
        self._kernel: KernelSync | None = None
        self._is_kernel_able = True

    def start(self) -> None:
        """Sync all commits so far. The sync before must have ended."""
        if not (self._is_kernel_able and self._start_in_kernel()):
            start_task(self._sync_in_thread(), "sync")

    def close(self) -> None:
        """Free what the kernel holds. No sync may be running."""
        if self._kernel is not None:
            self._kernel.close()
            self._kernel = None

    def _start_in_kernel(self) -> bool:
        try:
            if self._kernel is None:
                self._kernel = KernelSync(self._on_kernel_end)
            return self._store.start_sync(self._kernel.start)
        except OSError:
            self._is_kernel_able = False
            self.close()
            return False

    def _on_kernel_end(self, error: OSError | None) -> None:
        try:
            self._store.end_sync(error)
        except StoreFailed as failure:
            self._on_end(failure)
        else:
            self._on_end(None)

    async def _sync_in_thread(self) -> None:
        failure: StoreFailed | None = StoreFailed("the disk cannot be synced; the log says why")
        try:
            await in_thread(self._store.sync)
            failure = None
        except StoreFailed as error:
            failure = error
        finally:  # also after a defect, or no other sync would follow
            self._on_end(failure)
