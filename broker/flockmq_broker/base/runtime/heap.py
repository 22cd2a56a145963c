"""Returns freed memory to the kernel, which glibc otherwise keeps for later allocations.

glibc keeps freed memory while any higher address of its heap is in use. It also gives threads heaps of their own
(arenas), whose tops `malloc_trim` leaves alone. Model files are read in threads, so a few rollouts of a 4 MB model left
over 20 MB in those heaps (measured). With other C libraries, these functions have no effect.

A device returns memory shortly after a change of versions, and `flockmq run` keeps all its threads on one heap. A
program that embeds a device gets the same saving with `MALLOC_ARENA_MAX=1` in its environment.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.base.runtime.libc import libc

_M_ARENA_MAX: Final = -8
"""The option of `mallopt` that limits the number of heaps, from glibc's `malloc.h`."""


def use_one_heap() -> None:
    """Let all threads that start from now on share the main heap, so that `return_free_memory` reaches all they free.

    Threads rarely wait for each other there, since most allocations already hold the interpreter lock. This changes the
    whole process, so it is for flockmq's own programs and not for those that embed a device.
    """
    if (mallopt := getattr(libc(), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def return_free_memory() -> None:
    """Give the heap's free pages back to the kernel. This may take milliseconds, so call it only after rare work."""
    if (malloc_trim := getattr(libc(), "malloc_trim", None)) is not None:
        malloc_trim(0)
