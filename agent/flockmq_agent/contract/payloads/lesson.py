"""The payload with which a device shares what people have taught it."""

import math
import struct
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX
from flockmq_agent.contract.payloads.base import Payload, Sha256

__all__ = ["EXAMPLES_MAX", "LABELS_MAX", "LabelMean", "Lesson"]

LABELS_MAX: Final = 64
"""Labels that one device teaches. People tell few apart reliably, and 64 have 25 KB."""
EXAMPLES_MAX: Final = 200
"""Examples of one label on one device. The mean hardly changes with more."""
MEAN_BYTES_MAX: Final = 256
"""128 values as float16."""
LENGTH_MAX: Final = 1.01
"""Vectors have lengths up to 1, before they are rounded."""

Label: TypeAlias = Annotated[str, Meta(min_length=1, max_length=LABEL_CHARACTERS_MAX)]


class LabelMean(msgspec.Struct, frozen=True, gc=False):
    """What a device has learnt about one label."""

    examples: Annotated[int, Meta(ge=1, le=EXAMPLES_MAX)]
    """How many examples it has."""
    mean: Annotated[bytes, Meta(min_length=2, max_length=MEAN_BYTES_MAX)]
    """The mean of their vectors (docs/models.md): float16, little-endian, in base64."""

    def __post_init__(self) -> None:
        """Reject what is no mean of vectors."""
        if len(self.mean) % 2:
            raise ValueError("the mean is cut off")
        values = struct.unpack(f"<{len(self.mean) // 2}e", self.mean)
        if not math.hypot(*values) <= LENGTH_MAX:  # so NaN is rejected, too
            raise ValueError("the mean is no finite vector of a length up to 1")


class Lesson(Payload, frozen=True):
    """All that a device teaches about one model's labels; a message replaces the one before."""

    space: Sha256
    """Names the model and how vectors are made from its features. Others cannot be compared."""
    labels: Annotated[dict[Label, LabelMean], Meta(max_length=LABELS_MAX)]
