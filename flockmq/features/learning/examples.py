"""On-disk storage of lessons. A lesson is a label with its examples: the model inputs that a person labelled.

Inputs are stored instead of features, so that a new version of the model can evaluate them again. Each lesson is one
numpy `.npz` file, written atomically. Its entry `about` has the label, author and time as JSON. The arrays of example 3
are called `3`, or `3/NAME` if the model has named inputs.

All functions block, so call them in a thread. Failures raise `OSError`, or `SecretUnusable` with the reason. An
unreadable file loses only its own examples. A corrupt file is renamed and reported, never deleted.
"""

from __future__ import annotations

import io
import os
import zipfile
import zlib
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple

import msgspec
import numpy as np
from msgspec import Meta

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX
from flockmq_broker.api.runtime import get_logger, write_file

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence
    from pathlib import Path

logger = get_logger(__name__)

BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum size of all stored examples: 64 labels with 200 examples of 600 numbers each."""
FORMAT: Final = 1
_ABOUT: Final = "about"
_DAMAGE: Final = (ValueError, KeyError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error)
"""The exceptions that numpy raises for corrupt files."""


class _About(msgspec.Struct, frozen=True):
    label: Annotated[str, Meta(min_length=1, max_length=LABEL_CHARACTERS_MAX)]
    by: str
    at_ms: Annotated[int, Meta(ge=0)]
    examples: Annotated[int, Meta(ge=1)]
    format: int = FORMAT
    for_refits: bool = False


class StoredLesson(NamedTuple):
    """Metadata of one stored lesson."""

    label: str
    by: str
    """The teacher's name, as free text; may be empty."""
    at_ms: int
    """When the lesson was taught, in milliseconds since 1970."""
    examples: int
    path: Path
    size_bytes: int
    for_refits: bool = True
    """False for a lesson of a release up to 0.9.0, whose teacher may have been promised that it stays on the device."""


class ExampleFolder:
    """The folder with one device's lessons.

    Args:
        folder: The folder's path. It is created when the first lesson is stored.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._number = 0
        """Sequence number of the newest file."""

    def load(self) -> list[StoredLesson]:
        """Return all lessons, the oldest first."""
        lessons = []
        for path in sorted(self._folder.glob("*.npz")):
            self._number = max(self._number, int(path.stem) if path.stem.isdecimal() else 0)
            try:
                with path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
                    about = msgspec.json.decode(str(arrays[_ABOUT]), type=_About)
                    size_bytes = os.fstat(file.fileno()).st_size
            except OSError as error:
                logger.error("%s cannot be read: %s", path, error.strerror)
                continue
            except _DAMAGE as error:
                logger.error("%s is damaged, and is renamed: %s", path, error)
                with suppress(OSError):  # the disk may be read-only
                    path.rename(path.with_suffix(".damaged"))
                continue
            if about.format == FORMAT:
                lessons.append(StoredLesson(*_of(about), path, size_bytes, about.for_refits))
            else:
                logger.warning("%s was written by a later release, and is not used", path)
        return lessons

    def add(self, label: str, by: str, at_ms: int, examples: Sequence[Any]) -> StoredLesson:
        """Store a lesson.

        Args:
            label: The label.
            by: The teacher's name.
            at_ms: When the lesson was taught, in milliseconds since 1970.
            examples: The model inputs; each is an array or a dictionary of arrays.
        """
        self._number += 1
        about = _About(label, by, at_ms, len(examples), for_refits=True)
        return self._write(self._folder / f"{self._number:06}.npz", about, examples)

    def keep_only(self, lesson: StoredLesson, positions: Collection[int]) -> StoredLesson | None:
        """Keep only some examples of a lesson. If none remains, delete it and return None."""
        examples = [example for at, example in enumerate(self.read(lesson)) if at in positions]
        if not examples:
            self.remove([lesson])
            return None
        about = _About(
            lesson.label, lesson.by, lesson.at_ms, len(examples), for_refits=lesson.for_refits
        )
        return self._write(lesson.path, about, examples)

    def _write(self, path: Path, about: _About, examples: Sequence[Any]) -> StoredLesson:
        arrays: dict[str, Any] = {_ABOUT: np.array(msgspec.json.encode(about).decode())}
        for number, example in enumerate(examples):
            if isinstance(example, dict):
                arrays |= {f"{number}/{name}": _storable(array) for name, array in example.items()}
            else:
                arrays[str(number)] = example
        data = io.BytesIO()
        np.savez_compressed(data, **arrays)
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_file(path, data.getvalue(), secret=True)
        return StoredLesson(*_of(about), path, len(data.getbuffer()), about.for_refits)

    def read(self, lesson: StoredLesson) -> list[Any]:
        """Return the examples of a lesson; none if its file is corrupt or missing."""
        examples: list[Any] = []
        try:
            with lesson.path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
                names = [name for name in arrays.files if name != _ABOUT]
                by_name = any("/" in name for name in names)
                examples = [{} if by_name else None for _ in range(lesson.examples)]
                for name in names:
                    number, _, of = name.partition("/")
                    if by_name:
                        examples[int(number)][of] = arrays[name]
                    else:
                        examples[int(number)] = arrays[name]
        except (*_DAMAGE, IndexError, OSError) as error:
            logger.error("%s cannot be read: %s", lesson.path, error)
            return []
        return examples

    def remove(self, lessons: Iterable[StoredLesson]) -> None:
        """Delete lessons."""
        for lesson in lessons:
            lesson.path.unlink(missing_ok=True)


def _of(about: _About) -> tuple[str, str, int, int]:
    return about.label, about.by, about.at_ms, about.examples


def _storable(values: Any) -> Any:
    """Convert values to an array without Python objects, which numpy can store without pickle."""
    array = np.asarray(values)
    return array.astype(str) if array.dtype == object else array
