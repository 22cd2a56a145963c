"""Lends names to programs that give none, so that a program that runs every minute leaves one name in the mesh.

A name is derived from the machine's boot, its network namespace, the device that the program links to, and the lowest
free slot. An abstract Unix socket holds it. The kernel frees that however the program ends, and refuses it to a second
program of the same boot and namespace, so no two running programs share a name.

To the mesh, the next holder is a device that has lost its disk: it takes a higher incarnation, and continues the name's
streams from the positions that its device reports.
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import PROGRAM_PREFIX

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["borrowed_name"]

SLOTS: Final = 64
"""Programs of one machine that can be linked to one device at a time: the links that a device accepts."""
_NAME_BYTES: Final = 4


@contextmanager
def borrowed_name(site: str, device: str) -> Iterator[str]:
    """Hold a name for a program that links to a device. The name is random on systems other than Linux."""
    with ExitStack() as stack:
        name = None
        with suppress(OSError):
            scope = f"{_machine()} {site} {device}"
            name = _take_free_name(stack.enter_context(socket.socket(socket.AF_UNIX)), scope)
        yield name or PROGRAM_PREFIX + os.urandom(_NAME_BYTES).hex()


def _take_free_name(lock: socket.socket, scope: str) -> str | None:
    """Bind a socket to the first name of a scope that no program holds, and return that name."""
    for slot in range(SLOTS):
        digest = blake2b(f"{scope} {slot}".encode(), digest_size=_NAME_BYTES)
        name = PROGRAM_PREFIX + digest.hexdigest()
        with suppress(OSError):
            lock.bind(f"\0flockmq/{name}")
            return name
    return None


def _machine() -> str:
    """Return a text that is the same for exactly those programs that share abstract sockets."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    return f"{boot} {Path('/proc/self/ns/net').stat().st_ino}"
