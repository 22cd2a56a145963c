"""The C library, for calls that Python does not offer."""

from __future__ import annotations

import ctypes
from functools import cache

__all__ = ["libc"]


@cache
def libc() -> ctypes.CDLL:
    """Return the C library. `ctypes.get_errno` tells why a call has failed."""
    return ctypes.CDLL(None, use_errno=True)
