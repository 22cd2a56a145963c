"""Feature detection for mixed fleets: what another device can do, judged by the release in its resources message."""

from __future__ import annotations

import re
from enum import Enum
from typing import Final

_MAJOR_AND_MINOR: Final = re.compile(r"(\d+)\.(\d+)", re.ASCII)


class Feature(Enum):
    """A feature that earlier releases lack. The value is the first release that has it."""

    SLOW_HEARTBEATS = (0, 2)
    """It does not declare a device lost that sends fewer than one heartbeat per second."""
    SKIPPED_BUNDLES = (0, 7)
    """It accepts a skip in place of bundles that the mesh's log has dropped."""
    READING_CHECKSUMS = (0, 8)
    """Its resources messages have checksums of its stored readings."""
    SHARED_STATE = (0, 10)
    """It knows tables, typed names, shared obstacles and the resets of counters, and evicts removed obstacles first."""
    NEGATIVE_RESETS = (0, 11)
    """It reads the reset of a counter to a total below 0."""
    FAILED_MEASUREMENTS = (0, 12)
    """Its status names its own sensors that send NaN or infinity."""
    OPERATOR_STOP = (0, 14)
    """It obeys `flockmq swarm stop` if it runs a swarm's folder, and its resources messages say whether it does."""


def supports(release: str, feature: Feature) -> bool:
    """Return whether a device that reports this release has a feature.

    Release 0.1.0 reports no release, and 0.2.0 reports "0.1.0". So any text stands for 0.2.0 at least, and for no more
    than that if it is no version.
    """
    if not release:
        return False
    match = _MAJOR_AND_MINOR.match(release)
    reported = (int(match[1]), int(match[2])) if match else (0, 0)
    return max(reported, (0, 2)) >= feature.value
