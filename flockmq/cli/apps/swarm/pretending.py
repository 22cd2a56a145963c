"""Makes the agents and devices on this machine use pretended hardware, by the variable FLOCKMQ_PRETEND.

It is set for the whole process, because the devices of a `LocalSwarm` run in that of the test. Children inherit it.
"""

from __future__ import annotations

import os
from typing import Final

from flockmq_agent.core.config.pretending import PRETEND_VARIABLE


class _Pretending:
    """A context manager that sets the variable. Several swarms may enter it, and leave it in any order."""

    def __init__(self) -> None:
        self._earlier_values: list[str | None] = []

    def __enter__(self) -> None:
        self._earlier_values.append(os.environ.get(PRETEND_VARIABLE))
        os.environ[PRETEND_VARIABLE] = "1"

    def __exit__(self, *_: object) -> None:
        if (value := self._earlier_values.pop()) is None:
            os.environ.pop(PRETEND_VARIABLE, None)
        else:
            os.environ[PRETEND_VARIABLE] = value


pretending: Final = _Pretending()
