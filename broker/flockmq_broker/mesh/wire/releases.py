"""This device's release, and the releases with which it can work in one mesh."""

from __future__ import annotations

import re
from typing import Final

from flockmq.version import VERSION

RELEASE: Final = VERSION.removesuffix(".dev")
"""What a hello states. A build between two releases counts as the later one."""
OLDEST_SUPPORTED: Final = "0.17.0"


def is_supported(version: str) -> bool:
    """Return whether a device with this version can work with this one.

    What follows the numbers does not count: release 0.17.0 calls itself `0.17.0.dev`, with the time of its commit.
    """
    return _numbers(version) >= _numbers(OLDEST_SUPPORTED)


def _numbers(version: str) -> list[int]:
    match = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})", version, re.ASCII)
    return [int(each) for each in match.groups()] if match else []
