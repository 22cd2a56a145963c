"""Turns the features that a model gives into vectors whose distances tell labels apart.

    f = u / max(1, |u|),  u = M (x - m)

`x` are the features, `m` an offset, and `M` a matrix that makes the spread within the labels equal in all directions.
Both are fitted to the maker's examples and travel beside the model. Without examples only the direction of `x` counts.

A label is the mean of the vectors of its examples, so learning one needs no training, and means of several devices can
be joined (`votes.py`).
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
import numpy as np
import numpy.typing as npt
from msgspec import Meta

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = [
    "FEATURES_MAX",
    "MAKER_LABELS_MAX",
    "VALUES_MAX",
    "LabelFileInvalid",
    "LabelSpace",
    "Vector",
]

Vector = npt.NDArray[np.float32]

VALUES_MAX: Final = 128
"""Values in a vector. As float16 in base64 they are 344 bytes, so a lesson has less than 400 bytes for each label."""
FEATURES_MAX: Final = 4_096
"""The matrix has 2 MB then. Usual models have 64 to 2,048 features."""
MAKER_LABELS_MAX: Final = 1_500
"""As many as a detection model's classes; LVIS has 1,203. Their means take 0.8 MB."""
SHRINKAGE: Final = 0.1
"""How far the measured spread is moved towards an equal one, since a few examples show some directions too narrow."""
INSIDE: Final = 0.95
"""Share of the maker's examples with |u| up to 1."""
FLOAT32_STEP: Final = 1e-6
"""Relative difference that float32 cannot tell from a rounding error."""
ROUNDS: Final = 8
"""More do not change how many labels are recognised (measured)."""
FORMAT: Final = 1
_DIRECTION: Final = 1e6
"""Makes |u| exceed 1 for all features that are not 0, so that only their direction counts."""


class LabelFileInvalid(ValueError):
    """The bytes are no file of labels. The message is one line with the reason."""


class _File(msgspec.Struct, frozen=True, array_like=True):
    """The file beside a model. Arrays are little-endian float32."""

    format: int
    offset: Annotated[bytes, Meta(max_length=4 * FEATURES_MAX)]
    matrix: Annotated[bytes, Meta(max_length=4 * FEATURES_MAX * VALUES_MAX)]
    means: Annotated[
        dict[
            Annotated[str, Meta(min_length=1, max_length=LABEL_CHARACTERS_MAX)],
            Annotated[bytes, Meta(max_length=4 * VALUES_MAX)],
        ],
        Meta(max_length=MAKER_LABELS_MAX),
    ]


class LabelSpace:
    """The vectors of one model's features.

    Args:
        offset: `m`, one value for each feature.
        matrix: `M`, a row for each value of a vector.
        means: The mean of each label that the maker knows.
    """

    def __init__(
        self, offset: Vector, matrix: Vector, means: Mapping[str, Vector] | None = None
    ) -> None:
        self._offset = offset
        self._matrix = matrix
        self.means = dict(means or {})

    @property
    def features(self) -> int:
        """How many features the model gives."""
        return len(self._offset)

    @property
    def values(self) -> int:
        """How many values a vector has."""
        return len(self._matrix)

    def id(self, model_sha256: str) -> str:
        """Return a name for these vectors of a model: those with another name cannot be compared."""
        digest = hashlib.sha256(model_sha256.encode())
        digest.update(self._offset.tobytes())
        digest.update(self._matrix.tobytes())
        return digest.hexdigest()

    def vector(self, features: npt.NDArray[Any]) -> Vector:
        """Return the vector of the features of one input. Its length is at most 1.

        Raises:
            ValueError: There are more or fewer features, or one is no finite number.
        """
        if np.size(features) != self.features:
            raise ValueError(
                f"the model gives {np.size(features)} features, and {self.features} are known"
            )
        with np.errstate(over="ignore", invalid="ignore"):
            given = np.ravel(features).astype(np.float32)
            found: Vector = self._matrix @ (given - self._offset)
            length = float(np.linalg.norm(found.astype(np.float64)))
        if not np.isfinite(length):
            raise ValueError("a feature is NaN, infinite or too large")
        return found / np.float32(max(1.0, length))

    def encode(self) -> bytes:
        """Return the file of labels that travels beside the model."""
        means = {name: _bytes(mean) for name, mean in self.means.items()}
        return msgspec.msgpack.encode(
            _File(FORMAT, _bytes(self._offset), _bytes(self._matrix), means)
        )

    @classmethod
    def decode(cls, data: bytes) -> LabelSpace:
        """Read a file of labels.

        Raises:
            LabelFileInvalid: It is none, or contradicts itself.
        """
        try:
            file = msgspec.msgpack.decode(data, type=_File)
        except (ValueError, RecursionError) as error:
            raise LabelFileInvalid(f"it is no file of labels: {error}") from None
        if file.format != FORMAT:
            raise LabelFileInvalid(
                f"its format is {file.format}, and this release reads {FORMAT}; update flockmq"
            )
        offset, matrix = _array(file.offset), _array(file.matrix)
        rows = len(matrix) // len(offset) if len(offset) else 0
        if not 1 <= rows <= VALUES_MAX or len(matrix) != rows * len(offset):
            raise LabelFileInvalid("its matrix does not fit its offset")
        means = {name: _array(mean) for name, mean in file.means.items()}
        if any(len(mean) != rows for mean in means.values()):
            raise LabelFileInvalid("a label does not fit its matrix")
        return cls(offset, matrix.reshape(rows, len(offset)), means)

    @classmethod
    def plain(cls, features: int) -> LabelSpace:
        """Return the vectors for a model without examples: the direction of its features.

        If there are more than `VALUES_MAX`, each value is a sum of all features with fixed signs. That changes
        distances little, and all devices do the same.
        """
        if features <= VALUES_MAX:
            matrix = np.eye(features, dtype=np.float32)
        else:
            count = features * VALUES_MAX
            drawn = hashlib.shake_256(b"flockmq signs").digest(-(-count // 8))
            bits = np.unpackbits(np.frombuffer(drawn, np.uint8))[:count]
            matrix = (bits.astype(np.float32) * 2 - 1).reshape(VALUES_MAX, features)
        return cls(np.zeros(features, np.float32), matrix * np.float32(_DIRECTION))

    @classmethod
    def fitted(cls, examples: Mapping[str, npt.NDArray[Any]]) -> LabelSpace:
        """Fit the vectors to a maker's examples.

        Args:
            examples: By label: the features of its examples, a row for each.
        """
        rows = [np.asarray(each, np.float64) for each in examples.values()]
        every = np.concatenate(rows)
        offset = every.mean(axis=0)
        units = _units(every, np.concatenate([each - each.mean(axis=0) for each in rows]))
        wide = _main_directions((every - offset) / units) / units
        within = np.concatenate([(each - each.mean(axis=0)) @ wide.T for each in rows])
        spread = within.T @ within / len(within)
        equal = np.trace(spread) / len(spread) or 1.0
        spread = (1 - SHRINKAGE) * spread + SHRINKAGE * equal * np.eye(len(spread))
        strengths, directions = np.linalg.eigh(spread)
        matrix = (directions / np.sqrt(strengths)) @ directions.T @ wide
        lengths = np.linalg.norm((every - offset) @ matrix.T, axis=1)
        matrix /= np.quantile(lengths, INSIDE) or 1.0
        space = cls(offset.astype(np.float32), matrix.astype(np.float32))
        space.means = {
            name: np.mean([space.vector(each) for each in features], axis=0, dtype=np.float32)
            for name, features in examples.items()
        }
        return space


def _units(
    every: npt.NDArray[np.float64], within: npt.NDArray[np.float64]
) -> npt.NDArray[np.float64]:
    """Return how much each feature differs within the labels, so that metres count as much as millimetres.

    Those that do not differ there may do so elsewhere. They get the usual unit.
    """
    units: npt.NDArray[np.float64] = np.sqrt(np.mean(within**2, axis=0))
    differ = units > np.sqrt(np.mean(every**2, axis=0)) * FLOAT32_STEP
    return np.where(differ, units, np.median(units[differ]) if differ.any() else 1.0)


def _main_directions(centred: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    """Return the directions in which the features differ most, as many as a vector has values.

    If the examples differ in fewer directions, the others are random ones, since new labels may differ there.
    """
    features = centred.shape[1]
    if features <= VALUES_MAX:
        return np.eye(features)
    found = np.random.default_rng(1).normal(size=(features, VALUES_MAX))
    little = 1e-3 * np.sum(centred**2) / features or 1.0
    for _ in range(ROUNDS):  # each one turns them further towards the directions that differ most
        found, _ = np.linalg.qr(centred.T @ (centred @ found) + little * found)
    return found.T


def _bytes(values: Vector) -> bytes:
    return values.astype("<f4").tobytes()


def _array(data: bytes) -> Vector:
    """Return the values in a file. Raises LabelFileInvalid."""
    if len(data) % 4:
        raise LabelFileInvalid("an array is cut off")
    values = np.frombuffer(data, "<f4").astype(np.float32)
    if not np.isfinite(values).all():
        raise LabelFileInvalid("a value is no finite number")
    return values
