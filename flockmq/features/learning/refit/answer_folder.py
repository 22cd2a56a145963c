"""On-disk storage of the inputs that a teacher has answered.

Each answer is one numpy `.npz` file, written atomically, with these entries:

- `version`: the `version_id` of the student that asked.
- `input`: the student's input. It has the input's own integers if that is quantised, and is float16 for other pictures.
- `wanted`: the teacher's probabilities, in the order of the student's classes.
- `sketch`: see `similarity.py`.

All functions block, so call them in a thread. A corrupt file counts as an answer for another version.
"""

from __future__ import annotations

import io
import zipfile
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.refit.limits import ANSWER_BYTES_MAX
from flockmq.features.learning.refit.similarity import is_repetition, sketch_of
from flockmq_agent.core.interfaces.backend import quantise
from flockmq_broker.api.runtime import write_file

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, TensorInfo

_UNREADABLE: Final = (OSError, ValueError, KeyError, EOFError, RuntimeError, zipfile.BadZipFile)


class StoredAnswer(NamedTuple):
    """An entry of the folder's index."""

    path: Path
    version: str
    sketch: Array
    size_bytes: int

    def read(self) -> tuple[Array, Array] | None:
        """Return the input and the teacher's probabilities; None if the file is corrupt or was evicted."""
        try:
            with self.path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
                return arrays["input"], arrays["wanted"]
        except _UNREADABLE:
            return None


class AnswerFolder:
    """A device's kept answers. The folder is created for the first one."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        paths = sorted(path for path in folder.glob("*.npz") if path.stem.isdecimal())
        self.answers = [_indexed(path) for path in paths]
        """The oldest first."""

    def has_room(self, version: str, count_max: int) -> bool:
        """Return whether another answer for a version would displace none for that version."""
        sizes = [answer.size_bytes for answer in self.answers if answer.version == version]
        return len(sizes) < count_max and sum(sizes) + max(sizes, default=0) <= ANSWER_BYTES_MAX

    def add(self, version: str, values: FloatArray, tensor: TensorInfo, target: Array) -> bool:
        """Store an answer unless its input repeats another, and return whether it was stored.

        Raises:
            OSError: The folder cannot be created.
            SecretUnusable: The file cannot be written.
        """
        sketch = sketch_of([values], [tensor])
        if is_repetition(
            sketch, [answer.sketch for answer in self.answers if answer.version == version]
        ):
            return False
        data = io.BytesIO()
        compact, probabilities = _compact(values, tensor), target.astype(np.float16)
        np.savez(data, version=version, input=compact, wanted=probabilities, sketch=sketch)
        number = int(self.answers[-1].path.stem) + 1 if self.answers else 1
        path = self._folder / f"{number:09}.npz"
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_file(path, data.getvalue(), secret=True)
        self.answers.append(StoredAnswer(path, version, sketch, len(data.getbuffer())))
        return True

    def evict(self, count_max: int, version: str = "") -> None:
        """Delete the oldest answers beyond the limits, and those for `version` last. Raises OSError."""
        size_bytes = sum(answer.size_bytes for answer in self.answers)
        while len(self.answers) > count_max or size_bytes > ANSWER_BYTES_MAX:
            others = (at for at, answer in enumerate(self.answers) if answer.version != version)
            at = next(others, 0)
            self.answers[at].path.unlink(missing_ok=True)
            size_bytes -= self.answers.pop(at).size_bytes


def _indexed(path: Path) -> StoredAnswer:
    try:
        with path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
            return StoredAnswer(path, str(arrays["version"]), arrays["sketch"], path.stat().st_size)
    except _UNREADABLE:
        return StoredAnswer(path, "unreadable", np.empty(0), 0)


def _compact(values: FloatArray, tensor: TensorInfo) -> Array:
    if tensor.scale:
        return quantise(values, tensor, np.empty_like(values), np.empty(values.shape, tensor.dtype))
    return values.astype(np.float16) if tensor.pixels else values
