"""`Lesson`: the payload with which a device shares the labels that people have taught it."""

import math
import struct
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX
from flockmq_agent.contract.payloads.base import Payload, Sha256

LABELS_MAX: Final = 64
"""Maximum labels that one device shares. People can reliably distinguish only a few, and 64 labels take 25 KB."""
EXAMPLES_MAX: Final = 200
"""Maximum examples of one label on one device. The mean hardly changes with more."""
MEAN_BYTES_MAX: Final = 256
"""Maximum size of a mean vector: 128 values as float16."""
LENGTH_MAX: Final = 1.01
"""Maximum Euclidean length of a mean vector: 1, plus a margin for rounding."""

Label: TypeAlias = Annotated[str, Meta(min_length=1, max_length=LABEL_CHARACTERS_MAX)]


class LabelMean(msgspec.Struct, frozen=True, gc=False):
    """The mean that a device has learnt from the examples of one label."""

    examples: Annotated[int, Meta(ge=1, le=EXAMPLES_MAX)]
    """The number of examples."""
    mean: Annotated[bytes, Meta(min_length=2, max_length=MEAN_BYTES_MAX)]
    """The mean of the examples' vectors (docs/features/teaching.md): float16, little-endian, in base64."""

    def __post_init__(self) -> None:
        """Reject a mean that is truncated, not finite, or too long to be a mean of unit vectors."""
        if len(self.mean) % 2:
            raise ValueError("the mean is truncated")
        values = struct.unpack(f"<{len(self.mean) // 2}e", self.mean)
        if not math.hypot(*values) <= LENGTH_MAX:  # so NaN is rejected, too
            raise ValueError("the mean is not a finite vector with a length of at most 1")


class Lesson(Payload, frozen=True):
    """All labels that a device has learnt for one model. Each message replaces the previous one."""

    space: Sha256
    """Identifies the vector space: the model, and how vectors are derived from its features. Vectors from different
    spaces cannot be compared."""
    labels: Annotated[dict[Label, LabelMean], Meta(max_length=LABELS_MAX)]
