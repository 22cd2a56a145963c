"""Ring buffer of a model's recent inputs, so that people can label them after the event."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq.features.learning.label_space import Vector

SECONDS_MAX: Final = 60.0
"""Maximum age of a buffered input. People do not remember the exact timing of older events."""
BYTES_MAX: Final = 16 * 1024 * 1024
"""Size of the buffer: 100 images of 224 x 224 pixels. With larger inputs, the buffer covers less time."""
LESSON_MAX: Final = 50
"""Maximum number of examples in one lesson. Consecutive inputs are similar, so more would only waste space."""
LESSON_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of one lesson, so that eight lessons with large images can be stored."""


@dataclass(slots=True, eq=False)
class RecentInput:
    """A buffered model input, with its label vector."""

    at_ns: int
    model_input: Any
    """The input: an array, or a dictionary of arrays."""
    vector: Vector
    size_bytes: int
    lesson: Path | None = None
    """The file of the last lesson that has labelled it. That lesson may have been deleted since."""


class RecentInputs:
    """The inputs of the last seconds."""

    def __init__(self) -> None:
        self._inputs: deque[RecentInput] = deque()
        self._size_bytes = 0

    def add(self, at_ns: int, model_input: Any, vector: Vector) -> None:
        """Add an input, and evict the oldest inputs that exceed the age or size limit."""
        arrays = model_input.values() if isinstance(model_input, dict) else (model_input,)
        entry = RecentInput(
            at_ns, model_input, vector, sum(np.asarray(array).nbytes for array in arrays)
        )
        self._inputs.append(entry)
        self._size_bytes += entry.size_bytes
        oldest_ns = at_ns - round(SECONDS_MAX * 1e9)
        while len(self._inputs) > 1 and (
            self._size_bytes > BYTES_MAX or self._inputs[0].at_ns < oldest_ns
        ):
            self._size_bytes -= self._inputs.popleft().size_bytes

    def clear(self) -> None:
        """Discard all inputs."""
        self._inputs.clear()
        self._size_bytes = 0

    def since(self, at_ns: int) -> list[RecentInput]:
        """Return the inputs since `at_ns`."""
        return [entry for entry in self._inputs if entry.at_ns >= at_ns]


def examples_among(entries: Sequence[RecentInput]) -> list[RecentInput]:
    """Return some inputs, evenly subsampled if there are too many for one lesson."""
    largest = max(entry.size_bytes for entry in entries)
    count = min(len(entries), LESSON_MAX, max(1, LESSON_BYTES_MAX // max(1, largest)))
    return [entries[len(entries) * number // count] for number in range(count)]
