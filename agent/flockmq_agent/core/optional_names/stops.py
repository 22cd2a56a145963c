"""The form in which the history stores the stops of a robot."""

from typing import NamedTuple


class StoredStop(NamedTuple):
    """A `StopRecord` as it is stored: its time, and its JSON."""

    at_ms: int
    content: bytes
