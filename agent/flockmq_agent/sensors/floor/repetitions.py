"""Tells a repeated pose or scan from a new measurement with the same values, by its time stamp. It does no I/O."""

from __future__ import annotations

import re
from typing import Final

__all__ = ["Repetitions"]

SAME_SECOND_NS: Final = 1_200_000_000
"""For how long a stamp in whole seconds may stay the same: a second, and an estimate of the jitter of delivery."""
SECONDS_MAX: Final = 1e11
"""A greater stamp counts milliseconds, or smaller units, since 1970."""
_FRACTION: Final = re.compile(r"(^|:)\d+[.,]0*[1-9]\d*(?![.\d])")


class Repetitions:
    """The repetitions among the messages of one source.

    Attributes:
        is_frozen: Whether the newest message has been repeated for over a second.
    """

    def __init__(self) -> None:
        self._last: tuple[object, object] | None = None
        self._since_ns = 0
        self.is_frozen = False

    def is_repeated(self, values: object, stamp: object, at_ns: int) -> bool:
        """Note a message, and return whether it is the same measurement as the one before."""
        if stamp is None or (values, stamp) != self._last:
            self._last, self._since_ns, self.is_frozen = (values, stamp), at_ns, False
            return False
        self.is_frozen = at_ns - self._since_ns > SAME_SECOND_NS
        return self.is_frozen or _splits_seconds(stamp)


def _splits_seconds(stamp: object) -> bool:
    """Return whether a stamp evidently has a finer resolution than a second."""
    if isinstance(stamp, dict):  # ROS has seconds and nanoseconds
        return sum(map(bool, stamp.values())) > 1
    if isinstance(stamp, int | float):
        return bool(stamp % (1 if stamp < SECONDS_MAX else 1_000))
    return isinstance(stamp, str) and _FRACTION.search(stamp) is not None
