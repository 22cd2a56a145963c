"""What a model has seen in the last seconds, for people who say afterwards what it was."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.inference.learning.label_space import Vector

__all__ = ["SECONDS_MAX", "RecentInputs", "Seen"]

SECONDS_MAX: Final = 60.0
"""Nobody remembers longer what exactly happened when."""
BYTES_MAX: Final = 16 * 1024 * 1024
"""100 pictures of 224 x 224 pixels. With larger inputs, less of the past is kept."""
LESSON_MAX: Final = 50
"""Examples of one lesson. Those of neighbouring moments are alike, so more would only take room."""
LESSON_BYTES_MAX: Final = 4 * 1024 * 1024
"""So that eight lessons with large pictures can be stored."""


class Seen(NamedTuple):
    """An input, and what the model made of it."""

    at_ns: int
    given: Any
    """An array, or a dictionary of arrays."""
    vector: Vector
    size_bytes: int


class RecentInputs:
    """The inputs of the last seconds."""

    def __init__(self) -> None:
        self._seen: deque[Seen] = deque()
        self._size_bytes = 0

    def add(self, at_ns: int, given: Any, vector: Vector) -> None:
        """Add an input, and drop what is too old or too much."""
        arrays = given.values() if isinstance(given, dict) else (given,)
        seen = Seen(at_ns, given, vector, sum(np.asarray(each).nbytes for each in arrays))
        self._seen.append(seen)
        self._size_bytes += seen.size_bytes
        oldest_ns = at_ns - round(SECONDS_MAX * 1e9)
        while len(self._seen) > 1 and (
            self._size_bytes > BYTES_MAX or self._seen[0].at_ns < oldest_ns
        ):
            self._size_bytes -= self._seen.popleft().size_bytes

    def clear(self) -> None:
        """Forget all."""
        self._seen.clear()
        self._size_bytes = 0

    def since(self, at_ns: int) -> Sequence[Seen]:
        """Return the inputs since a moment, evenly spaced if they are too many for a lesson."""
        found = [seen for seen in self._seen if seen.at_ns >= at_ns]
        if not found:
            return found
        largest = max(seen.size_bytes for seen in found)
        count = min(len(found), LESSON_MAX, max(1, LESSON_BYTES_MAX // max(1, largest)))
        return [found[len(found) * number // count] for number in range(count)]
