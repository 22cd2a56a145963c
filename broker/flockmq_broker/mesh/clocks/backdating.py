"""Stamps for retained values that are published some time after they were written.

An agent's operation may be acknowledged seconds before its device applies it. With the stamp of that later moment, its
record would beat what other devices have written in between. So the record is stamped with the time of the
acknowledgement. Its bundle has a present stamp, since other devices infer the origin's clock from bundles.
"""

from typing import Final

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, WILL_MARK

BACKDATED_MARK: Final = 1 << (LOGICAL_BITS - 3)
"""The bit in the logical part that sets a backdated stamp apart from those that were issued in its millisecond."""
_SERIALS: Final = BACKDATED_MARK // 4
"""Distinct stamps for one millisecond. They are even, which leaves the lowest bit to `TRANSIENT_MARK`, and the upper
half of their range stays free for values that replace each other."""


def backdated_stamp(written_ms: int, replaced: int, serial: int) -> int:
    """Return the stamp of a value from `written_ms` that replaces a value with the stamp `replaced`."""
    return max(written_ms << LOGICAL_BITS | serial % _SERIALS * 2, replaced + 1) | BACKDATED_MARK


def is_backdated(stamp: int) -> bool:
    """Return whether a stamp comes from `backdated_stamp`."""
    return stamp & (WILL_MARK | BACKDATED_MARK) == BACKDATED_MARK
