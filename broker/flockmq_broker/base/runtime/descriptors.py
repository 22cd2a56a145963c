"""Linux's descriptors for anonymous files (memfd) and for processes (pidfd).

Python offers these calls only if the headers that it was built with had them. conda-forge's builds lack them all, so
they go through the C library with every Python. The constants are those of the kernel's headers.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import signal
from typing import Final

from flockmq_broker.base.runtime.libc import checked, libc

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_F_SEAL_SEAL: Final = 1
_F_SEAL_SHRINK: Final = 2
_P_PIDFD: Final = 3
_PIDFD_SEND_SIGNAL: Final = 424
_PIDFD_OPEN: Final = 434
"""These two system calls have the same numbers on x86 and ARM. glibc wraps them only since 2.36."""


def open_memory_file(name: str) -> int:
    """Create an empty anonymous file in memory, which can grow but not shrink. Raises OSError."""
    descriptor = checked(libc().memfd_create(name.encode(), _MFD_CLOEXEC | _MFD_ALLOW_SEALING))
    fcntl.fcntl(descriptor, _F_ADD_SEALS, _F_SEAL_SHRINK | _F_SEAL_SEAL)
    return descriptor


def open_process(pid: int) -> int:
    """Return a pidfd, which becomes readable when the process ends. Raises OSError."""
    return _system_call(_PIDFD_OPEN, pid, 0)


def kill_process(pidfd: int) -> None:
    """Send SIGKILL to a process. Raises ProcessLookupError if it has been reaped."""
    _system_call(_PIDFD_SEND_SIGNAL, pidfd, signal.SIGKILL, 0, 0)


def reap_process(pidfd: int) -> int | None:
    """Return the exit status of a child, or its negated signal; None if it still runs or is not a child."""
    with contextlib.suppress(ChildProcessError):
        if ended := os.waitid(_P_PIDFD, pidfd, os.WEXITED | os.WNOHANG):
            return ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status
    return None


def _system_call(*words: int) -> int:
    return checked(libc().syscall(*map(ctypes.c_long, words)))
