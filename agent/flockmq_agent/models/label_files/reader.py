"""Reads a label file."""

from pathlib import Path
from typing import Final

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.models.label_files.label_notations import (
    KIND_CHARACTERS_MAX,
    Labels,
    labels_of,
)
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import read_text

LABELS_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a label file. The names of ImageNet's thousand classes take 22 KB."""


def read_label_file(
    path: Path, characters_max: int = KIND_CHARACTERS_MAX, bytes_max: int = LABELS_BYTES_MAX
) -> Labels:
    """Return the names in a file, shortened to `characters_max`.

    Raises:
        SensorError: The file cannot be read, is too large or has another format.
    """
    try:
        text = read_text(path, "labels", bytes_max=bytes_max)
    except OSError as error:
        raise SensorError(f"labels {path} cannot be read: {error.strerror}") from None
    except TextFileError as error:
        raise SensorError(str(error)) from None
    try:
        return labels_of(text, characters_max)
    except ValueError as error:
        raise SensorError(f"labels {path}: {error}") from None
