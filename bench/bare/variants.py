"""What a bare program leaves out beyond permissions, sessions, limits and repairs, to see what a target would take.

`docs/developers/benchmarks.md` says why a device may do none of this.
"""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["BARE", "VARIANTS", "Variant"]


class Variant(NamedTuple):
    """How a bare program works."""

    syncs: bool = True
    """Whether an acknowledgement waits for the disk."""
    stores: bool = True
    """Whether messages are written to a file."""
    reads: bool = True
    """Whether the publisher of updates reads their lifetime, and the relay decodes them."""
    polls: bool = False
    """Whether a broker keeps a processor busy between messages, instead of sleeping until the next one."""


BARE: Final = "bare"
VARIANTS: Final = {
    BARE: Variant(),
    "no sync": Variant(syncs=False),
    "no store": Variant(syncs=False, stores=False),
    "unread": Variant(syncs=False, stores=False, reads=False),
    "polling": Variant(syncs=False, stores=False, polls=True),
}
"""By the name of its system in a result, which is that of its column in the page."""
