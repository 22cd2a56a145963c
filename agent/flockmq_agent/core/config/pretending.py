"""The switch between real and pretended hardware. A swarm on one machine sets it, and a board does not."""

from __future__ import annotations

import os
from typing import Final

PRETEND_VARIABLE: Final = "FLOCKMQ_PRETEND"


def is_pretending() -> bool:
    """Return whether this process pretends its hardware."""
    return os.environ.get(PRETEND_VARIABLE) == "1"
