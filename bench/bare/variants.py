"""Variants of the bare programs that drop further guarantees, to show what meeting a target would cost.

`docs/developers/benchmarks.md` explains why a device must keep these guarantees.
"""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["BARE", "VARIANTS", "Variant"]


class Variant(NamedTuple):
    """The guarantees that a bare program keeps."""

    syncs: bool = True
    """Whether an acknowledgement waits for the disk."""
    stores: bool = True
    """Whether messages are written to a file."""
    reads: bool = True
    """Whether the publisher of updates reads their lifetime, and the relay decodes them."""
    polls: bool = False
    """Whether a broker keeps a CPU busy between messages, instead of sleeping until the next one."""


BARE: Final = "bare"
VARIANTS: Final = {
    BARE: Variant(),
    "no sync": Variant(syncs=False),
    "no store": Variant(syncs=False, stores=False),
    "unread": Variant(syncs=False, stores=False, reads=False),
    "polling": Variant(syncs=False, stores=False, polls=True),
}
"""The variants by system name, which is also their column heading in `docs/developers/benchmarks.md`."""
