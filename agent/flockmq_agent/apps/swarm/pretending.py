"""Makes the agents and devices on this machine use pretended hardware, by the variable FLOCKMQ_PRETEND.

It is set for the whole process, because the devices of a `LocalSwarm` run in that of the test. Children inherit it.
"""

from __future__ import annotations

import os
from typing import Final

_VARIABLE: Final = "FLOCKMQ_PRETEND"


class _Pretending:
    """A context manager that sets the variable. Several swarms may enter it, and leave it in any order."""

    def __init__(self) -> None:
        self._earlier_values: list[str | None] = []

    def __enter__(self) -> None:
        self._earlier_values.append(os.environ.get(_VARIABLE))
        os.environ[_VARIABLE] = "1"

    def __exit__(self, *_: object) -> None:
        if (value := self._earlier_values.pop()) is None:
            os.environ.pop(_VARIABLE, None)
        else:
            os.environ[_VARIABLE] = value


pretending: Final = _Pretending()
