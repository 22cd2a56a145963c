"""The requests and replies of the service `flockmq-refit` (docs/developers/protocol/services.md#refits)."""

from typing import Annotated, Final, Self, TypeAlias

import msgspec
import numpy as np
from msgspec import Meta

from flockmq.features.learning.refit.limits import (
    CHANGE_VALUES_MAX,
    CLASSES_MAX,
    REASONS_MAX,
)
from flockmq_agent.contract.payloads.base import Id
from flockmq_agent.core.interfaces.backend import Array

SERVICE: Final = "flockmq-refit"
SIGNATURE_KIND: Final = "refit"
"""Separates the signatures of requests from those of manifests and settings."""
MAGNITUDE_MAX: Final = 1e30

_Count: TypeAlias = Annotated[int, Meta(ge=0, le=1_000_000)]
_Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
_Sentence: TypeAlias = Annotated[str, Meta(max_length=500)]
_Session: TypeAlias = Annotated[str, Meta(max_length=64)]
_Classes: TypeAlias = Annotated[tuple[_Count, ...], Meta(min_length=1, max_length=CLASSES_MAX)]


class Matrix(msgspec.Struct, frozen=True):
    """A change of weights: a row for each refitted class, with the bias last."""

    scale: Annotated[float, Meta(ge=0, le=MAGNITUDE_MAX)]
    values: Annotated[bytes, Meta(max_length=2 * CHANGE_VALUES_MAX)]
    """Little-endian float16, as multiples of `scale`."""

    @classmethod
    def of(cls, array: Array) -> Self:
        """Encode finite numbers."""
        largest = float(np.abs(array).max()) or 1.0
        return cls(min(largest, MAGNITUDE_MAX), (array / largest).astype("<f2").tobytes())

    def array(self, classes: int, features: int) -> Array:
        """Decode the numbers. Raises ValueError with a noun phrase that says what they are instead."""
        if len(self.values) != 2 * classes * (features + 1):
            raise ValueError("weights of another shape")
        values = np.frombuffer(self.values, "<f2").astype(np.float64)
        if not np.isfinite(values).all():
            raise ValueError("NaN or infinity")
        return values.reshape(classes, features + 1) * self.scale


class Count(msgspec.Struct, frozen=True, tag="count"):
    """Asks which classes a device's examples show."""

    version: Annotated[str, Meta(max_length=64)]
    """The `version_id` of the version to refit."""


class Fit(msgspec.Struct, frozen=True, tag="fit"):
    """Asks for an update of the version's weights plus `change`."""

    classes: _Classes
    change: Matrix | None
    """None in the first round."""
    devices: Annotated[int, Meta(ge=1)]
    """The number of devices whose updates are combined."""


class Verify(msgspec.Struct, frozen=True, tag="verify"):
    """Asks how the version's file does on the held-back examples, before and after `change`."""

    classes: _Classes
    change: Matrix


class Counted(msgspec.Struct, frozen=True, tag="counted"):
    """The result of `Count`."""

    classes: Annotated[dict[_Count, _Count], Meta(max_length=CLASSES_MAX)]
    """The number of examples, by the position of their best class."""
    held_back: _Count
    unused: Annotated[tuple[_Sentence, ...], Meta(max_length=REASONS_MAX)] = ()
    """Describes the examples that do not count, such as `3 answers are for another version`."""
    teacher_share: _Fraction = 0.0
    """The fraction of its inputs about which the device asks its teacher."""
    labelled: _Count = 0
    """How many of the examples people have labelled."""

    @property
    def examples(self) -> int:
        """The number of usable examples."""
        return sum(self.classes.values())


class Fitted(msgspec.Struct, frozen=True, tag="fitted"):
    """The result of `Fit`."""

    update: Matrix


class Quality(msgspec.Struct, frozen=True):
    """How a file does on a device's held-back examples."""

    right: _Count
    """The number of examples whose best class it names."""
    error: Annotated[float, Meta(ge=0, le=MAGNITUDE_MAX)]
    """Its cross-entropy; for the old file, after calibration (`scoring.py`)."""


class Verified(msgspec.Struct, frozen=True, tag="verified"):
    """The result of `Verify`."""

    held_back: Annotated[int, Meta(ge=1, le=1_000_000)]
    before: Quality
    after: Quality
    things: Annotated[float, Meta(ge=0, le=1_000_000)] = 0.0
    """See `Holdout.things`."""


Job: TypeAlias = Count | Fit | Verify
Result: TypeAlias = Counted | Fitted | Verified


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """Starts a job or, without one, asks for the result of job `number`. Repeating a request does no harm."""

    session: _Session = ""
    """Empty to ask for a session. The device chooses it, so that nobody can replay an earlier refit's requests."""
    number: _Count = 0
    job: Job | None = None


class AddressedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What an operator signs. The first five fields are those of every signed document."""

    site: Id
    name: Id
    """The model's name."""
    counter: int = 1
    made_ms: int
    device: Id
    via: Id
    """The device to which the operator is connected, and which gets the reply."""
    request: Request


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """Has a session, a result or a refusal; or else the job is in progress."""

    session: _Session = ""
    result: Result | None = None
    refused: _Sentence = ""
    """Why the device takes no further part, as a clause."""
    progress: _Fraction = 0.0
