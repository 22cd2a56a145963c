"""Tells a repeated pose or scan from a new measurement with the same values, by its time stamp. It does no I/O."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.sensor import AmbiguousKey

if TYPE_CHECKING:
    from collections.abc import Mapping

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
        self._former: tuple[object, int] = None, 0
        """The last values with their ambiguous stamps, and since when these have not changed."""

    def is_repeated(self, values: object, stamp: object, at_ns: int) -> bool:
        """Note a message, and return whether it is the same measurement as the one before."""
        if stamp is None or (values, stamp) != self._last:
            self._last, self._since_ns, self.is_frozen = (values, stamp), at_ns, False
            return False
        self.is_frozen = at_ns - self._since_ns > SAME_SECOND_NS
        return self.is_frozen or _splits_seconds(stamp)

    def ambiguous(
        self, values: object, stamps: Mapping[str, object], at_ns: int
    ) -> list[AmbiguousKey]:
        """Note the keys of a message that may be time stamps. By these, a repetition is as old as its original."""
        if (values, stamps) != self._former[0]:
            self._former = (values, stamps), at_ns
        age_ns = at_ns - self._former[1]
        is_repeated = age_ns > (0 if any(map(_splits_seconds, stamps.values())) else SAME_SECOND_NS)
        return [AmbiguousKey(key, age_ms=age_ns / 1e6) for key in stamps if is_repeated]


def _splits_seconds(stamp: object) -> bool:
    """Return whether a stamp evidently has a finer resolution than a second."""
    if isinstance(stamp, dict):  # ROS has seconds and nanoseconds
        return sum(map(bool, stamp.values())) > 1
    if isinstance(stamp, int | float):
        return bool(stamp % (1 if stamp < SECONDS_MAX else 1_000))
    return isinstance(stamp, str) and _FRACTION.search(stamp) is not None
