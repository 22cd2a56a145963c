"""Embedding space for labels: maps a model's features to vectors whose distances separate the labels.

    f = u / max(1, |u|),  u = M (x - m)

`x` is the feature vector, `m` an offset, and `M` a whitening matrix that makes the spread within labels equal in all
directions. `m` and `M` are fitted to the examples of the model's maker, and are distributed with the model. Without
examples, only the direction of `x` matters.

A label is represented by the mean vector of its examples. Learning a label therefore needs no training, and the means
from several devices can be aggregated (`votes.py`).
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

Vector = npt.NDArray[np.float32]

VALUES_MAX: Final = 128
"""Maximum dimension of a vector. As float16 in base64 it takes 344 bytes, so a lesson needs under 400 bytes per label.
"""
FEATURES_MAX: Final = 4_096
"""Maximum number of features; the matrix then takes 2 MB. Typical models have 64 to 2,048 features."""
MAKER_LABELS_MAX: Final = 1_500
"""Maximum number of the maker's labels, enough for a detector's classes (LVIS has 1,203). Their means take 0.8 MB."""
SHRINKAGE: Final = 0.1
"""Shrinkage of the covariance towards a multiple of the identity; few examples underestimate some variances."""
INSIDE: Final = 0.95
"""Fraction of the maker's examples for which |u| is at most 1."""
FLOAT32_STEP: Final = 1e-6
"""Relative difference below which a float32 variation is treated as a rounding error."""
ROUNDS: Final = 8
"""Number of subspace iterations. More do not improve recognition (measured)."""
FORMAT: Final = 1
_DIRECTION: Final = 1e6
"""Scale that makes |u| exceed 1 for all non-zero features, so that only their direction matters."""


class LabelFileError(ValueError):
    """The bytes are not a valid label file. The message is one line with the reason."""


class _File(msgspec.Struct, frozen=True, array_like=True):
    """The label file that is distributed with a model. Arrays are little-endian float32."""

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
    """The mapping from one model's features to label vectors.

    Args:
        offset: `m`, with one value per feature.
        matrix: `M`, with one row per vector dimension.
        means: The mean vector of each label that the model's maker provides.
    """

    def __init__(
        self, offset: Vector, matrix: Vector, means: Mapping[str, Vector] | None = None
    ) -> None:
        self._offset = offset
        self._matrix = matrix
        self.means = dict(means or {})

    @property
    def features(self) -> int:
        """The number of features that the model outputs."""
        return len(self._offset)

    @property
    def values(self) -> int:
        """The dimension of a vector."""
        return len(self._matrix)

    def id(self, model_sha256: str) -> str:
        """Return a digest of the model and this mapping. Vectors are comparable only if their digests match."""
        digest = hashlib.sha256(model_sha256.encode())
        digest.update(self._offset.tobytes())
        digest.update(self._matrix.tobytes())
        return digest.hexdigest()

    def vector(self, features: npt.NDArray[Any]) -> Vector:
        """Map the features of one input to a vector, whose norm is at most 1.

        Raises:
            ValueError: The number of features is wrong, or a feature is not finite.
        """
        if np.size(features) != self.features:
            raise ValueError(
                f"the model gives {np.size(features)} features, but {self.features} are expected"
            )
        with np.errstate(over="ignore", invalid="ignore"):
            flat = np.ravel(features).astype(np.float32)
            projected: Vector = self._matrix @ (flat - self._offset)
            length = float(np.linalg.norm(projected.astype(np.float64)))
        if not np.isfinite(length):
            raise ValueError("a feature is NaN, infinite or too large")
        return projected / np.float32(max(1.0, length))

    def encode(self) -> bytes:
        """Encode the label file that is distributed with the model."""
        means = {name: _bytes(mean) for name, mean in self.means.items()}
        return msgspec.msgpack.encode(
            _File(FORMAT, _bytes(self._offset), _bytes(self._matrix), means)
        )

    @classmethod
    def decode(cls, data: bytes) -> LabelSpace:
        """Decode a label file.

        Raises:
            LabelFileError: The file is malformed or inconsistent.
        """
        try:
            file = msgspec.msgpack.decode(data, type=_File)
        except (ValueError, RecursionError) as error:
            raise LabelFileError(f"it is not a label file: {error}") from None
        if file.format != FORMAT:
            raise LabelFileError(
                f"its format is {file.format}, and this release reads {FORMAT}; update flockmq"
            )
        offset, matrix = _array(file.offset), _array(file.matrix)
        rows = len(matrix) // len(offset) if len(offset) else 0
        if not 1 <= rows <= VALUES_MAX or len(matrix) != rows * len(offset):
            raise LabelFileError("its matrix does not fit its offset")
        means = {name: _array(mean) for name, mean in file.means.items()}
        if any(len(mean) != rows for mean in means.values()):
            raise LabelFileError("a label does not fit its matrix")
        return cls(offset, matrix.reshape(rows, len(offset)), means)

    @classmethod
    def unfitted(cls, features: int) -> LabelSpace:
        """Return the space for a model without examples, in which only the direction of the features matters.

        More than `VALUES_MAX` features are reduced by a random projection with a fixed matrix of signs. It roughly
        preserves distances, and is the same on all devices.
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
        """Fit the space to a maker's examples.

        Args:
            examples: The features of each label's examples, one row per example.
        """
        rows = [np.asarray(features, np.float64) for features in examples.values()]
        every = np.concatenate(rows)
        offset = every.mean(axis=0)
        units = _feature_scales(
            every, np.concatenate([label_rows - label_rows.mean(axis=0) for label_rows in rows])
        )
        wide = _principal_directions((every - offset) / units) / units
        within = np.concatenate(
            [(label_rows - label_rows.mean(axis=0)) @ wide.T for label_rows in rows]
        )
        covariance = within.T @ within / len(within)
        equal = np.trace(covariance) / len(covariance) or 1.0
        covariance = (1 - SHRINKAGE) * covariance + SHRINKAGE * equal * np.eye(len(covariance))
        eigenvalues, directions = np.linalg.eigh(covariance)
        matrix = (directions / np.sqrt(eigenvalues)) @ directions.T @ wide
        lengths = np.linalg.norm((every - offset) @ matrix.T, axis=1)
        matrix /= np.quantile(lengths, INSIDE) or 1.0
        space = cls(offset.astype(np.float32), matrix.astype(np.float32))
        space.means = {
            name: np.mean([space.vector(example) for example in features], axis=0, dtype=np.float32)
            for name, features in examples.items()
        }
        return space


def _feature_scales(
    every: npt.NDArray[np.float64], within: npt.NDArray[np.float64]
) -> npt.NDArray[np.float64]:
    """Return each feature's standard deviation within labels, so that its unit of measure does not matter.

    A feature that is constant within the labels may still vary in other data. It gets the median scale of the other
    features.
    """
    units: npt.NDArray[np.float64] = np.sqrt(np.mean(within**2, axis=0))
    differ = units > np.sqrt(np.mean(every**2, axis=0)) * FLOAT32_STEP
    return np.where(differ, units, np.median(units[differ]) if differ.any() else 1.0)


def _principal_directions(centred: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    """Return the VALUES_MAX principal directions of the features.

    If the examples span fewer dimensions, the remaining directions are random, since new labels may differ there.
    """
    features = centred.shape[1]
    if features <= VALUES_MAX:
        return np.eye(features)
    directions = np.random.default_rng(1).normal(size=(features, VALUES_MAX))
    damping = 1e-3 * np.sum(centred**2) / features or 1.0
    for _ in range(ROUNDS):  # subspace iteration converges on the principal directions
        directions, _ = np.linalg.qr(centred.T @ (centred @ directions) + damping * directions)
    return directions.T


def _bytes(values: Vector) -> bytes:
    return values.astype("<f4").tobytes()


def _array(data: bytes) -> Vector:
    """Decode an array of a label file. Raises LabelFileError."""
    if len(data) % 4:
        raise LabelFileError("an array is cut off")
    values = np.frombuffer(data, "<f4").astype(np.float32)
    if not np.isfinite(values).all():
        raise LabelFileError("a value is not a finite number")
    return values
