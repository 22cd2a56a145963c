"""Asynchronous fsync for the store: through Linux AIO where possible, otherwise in a thread.

With io_submit(2) the kernel syncs without a thread of this process. A thread has to acquire the GIL before and after
each sync, and makes the event loop wait for it too. That delayed each message by 0.05 ms, and cost a fifteenth of its
CPU time, including the kernel's (measured at 200 messages a second).

The thread is needed where AIO is unavailable (some sandboxes, 32-bit processes and rare CPU architectures), and after a
failed sync, when only a checkpoint helps.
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
from flockmq_broker.base.runtime.libc import checked, libc
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.storage.threads import in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.storage.store.state_store import Store

FILES_MAX: Final = 2
"""How many files are synced at once."""


class _SyscallNumbers(NamedTuple):
    """The numbers of the AIO system calls, for which C libraries have no wrappers."""

    setup: int
    destroy: int
    submit: int
    results: int


_SYSCALLS: Final = {
    "x86_64": _SyscallNumbers(206, 207, 209, 208),
    "aarch64": _SyscallNumbers(0, 1, 2, 4),
}
"""By CPU architecture, for 64-bit processes."""
_REQUEST: Final = struct.Struct("=QIIHhIQQqQII")
"""`struct iocb` of linux/aio_abi.h."""
_RESULT: Final = struct.Struct("=QQqq")
"""`struct io_event`. The third field is 0, or a negated error number."""
_FDSYNC: Final = 3
_NOTIFY: Final = 1
"""The flag that makes the kernel signal a request's completion on an eventfd."""


class KernelSync:
    """Syncs up to FILES_MAX files at a time through Linux AIO.

    Args:
        on_end: Called in the event loop when all syncs have ended, with an error if any has failed.

    Raises:
        OSError: The kernel does not offer AIO.
    """

    def __init__(self, on_end: Callable[[OSError | None], None]) -> None:
        calls = _SYSCALLS.get(os.uname().machine)
        if sys.platform != "linux" or calls is None or sys.maxsize < 1 << 32:
            raise OSError("the AIO system call numbers are unknown for this platform")
        self._on_end = on_end
        self._files: list[int] = []
        """The descriptors for which the request buffer is currently filled in."""
        self._left = 0
        """Number of files whose sync has not ended."""
        self._failure = 0
        """The error number of a failed sync; 0 if none has failed."""
        self._requests = ctypes.create_string_buffer(FILES_MAX * _REQUEST.size)
        self._results = ctypes.create_string_buffer(FILES_MAX * _RESULT.size)
        addresses = (ctypes.addressof(self._requests) + _REQUEST.size * n for n in range(FILES_MAX))
        self._request_pointers = (ctypes.c_void_p * FILES_MAX)(*addresses)
        queue = ctypes.c_ulong(0)
        checked(libc().syscall(calls.setup, FILES_MAX, ctypes.byref(queue)))
        self._submit, self._take_results, self._destroy = (
            partial(libc().syscall, ctypes.c_long(number), queue)
            for number in (calls.submit, calls.results, calls.destroy)
        )
        self._event = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        asyncio.get_running_loop().add_reader(self._event, self._on_event)

    def start(self, files: list[int]) -> None:
        """Start syncing these descriptors, which may be closed meanwhile. The previous sync must have ended.

        Raises:
            OSError: The kernel refuses the request, and would refuse later requests too.
        """
        if files != self._files:
            self._files = files
            for number, file in enumerate(files):
                fields = 0, 0, 0, _FDSYNC, 0, file, 0, 0, 0, 0, _NOTIFY, self._event
                _REQUEST.pack_into(self._requests, number * _REQUEST.size, *fields)
        self._left, self._failure = len(files), 0
        if checked(self._submit(len(files), self._request_pointers)) < len(files):
            raise OSError("io_submit accepted only some of the files")

    def close(self) -> None:
        """Release the AIO context and the eventfd."""
        asyncio.get_running_loop().remove_reader(self._event)
        os.close(self._event)
        self._destroy()

    def _on_event(self) -> None:
        os.eventfd_read(self._event)
        ended = checked(self._take_results(0, FILES_MAX, self._results, None))
        for number in range(ended):
            result = _RESULT.unpack_from(self._results, number * _RESULT.size)[2]
            self._failure = -result or self._failure
        self._left -= ended
        if ended and not self._left:  # a notification may arrive after its result was collected
            failure = self._failure
            self._on_end(OSError(failure, os.strerror(failure)) if failure else None)


class BackgroundSync:
    """Runs the syncs of one store in the background, one at a time.

    Args:
        store: The store.
        on_end: Called in the event loop after each sync, with the error if it has failed.
    """

    def __init__(self, store: Store, on_end: Callable[[StoreFailed | None], None]) -> None:
        self._store = store
        self._on_end = on_end
        self._kernel: KernelSync | None = None
        self._has_aio = True

    def start(self) -> None:
        """Start syncing all commits so far. The previous sync must have ended."""
        if not (self._has_aio and self._start_in_kernel()):
            start_task(self._sync_in_thread(), "sync")

    def close(self) -> None:
        """Release the kernel's resources. No sync may be running."""
        if self._kernel is not None:
            self._kernel.close()
            self._kernel = None

    def _start_in_kernel(self) -> bool:
        try:
            if self._kernel is None:
                self._kernel = KernelSync(self._on_kernel_end)
            return self._store.start_sync(self._kernel.start)
        except OSError:
            self._has_aio = False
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
        finally:  # even after an unexpected exception, or no further sync would start
            self._on_end(failure)
