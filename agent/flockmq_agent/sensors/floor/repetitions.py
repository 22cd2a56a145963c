"""Tells a repeated pose or scan from a new measurement with the same values, by its timestamp. It does no I/O."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

SAME_SECOND_NS: Final = 1_200_000_000
"""For how long a timestamp in whole seconds may stay the same: a second, and an estimate of the jitter of delivery."""
SECONDS_MAX: Final = 1e11
"""A greater timestamp counts milliseconds, or smaller units, since 1970."""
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
        self._ambiguous: tuple[object, int] = None, 0
        """The last values with their ambiguous timestamps, and since when these have not changed."""

    def is_repeated(self, values: object, timestamp: object, at_ns: int) -> bool:
        """Note a message, and return whether it is the same measurement as the one before."""
        if timestamp is None or (values, timestamp) != self._last:
            self._last, self._since_ns, self.is_frozen = (values, timestamp), at_ns, False
            return False
        self.is_frozen = at_ns - self._since_ns > SAME_SECOND_NS
        return self.is_frozen or _splits_seconds(timestamp)

    def ambiguous(self, values: object, timestamps: Mapping[str, object], at_ns: int) -> list[str]:
        """Note the keys of a message that may be timestamps, and return them if they show it to be a repetition."""
        if (values, timestamps) != self._ambiguous[0]:
            self._ambiguous = (values, timestamps), at_ns
        age_ns = at_ns - self._ambiguous[1]
        is_repeated = age_ns > (
            0 if any(map(_splits_seconds, timestamps.values())) else SAME_SECOND_NS
        )
        return list(timestamps) if is_repeated else []


def _splits_seconds(timestamp: object) -> bool:
    """Return whether a timestamp evidently has a finer resolution than a second."""
    if isinstance(timestamp, dict):  # ROS has seconds and nanoseconds
        return sum(map(bool, timestamp.values())) > 1
    if isinstance(timestamp, int | float):
        return bool(timestamp % (1 if timestamp < SECONDS_MAX else 1_000))
    return isinstance(timestamp, str) and _FRACTION.search(timestamp) is not None
