"""Translates another model's scores into the classes of the device's own model. This module does no I/O.

Rules and commands read a result by the positions and names of the local model's classes, so classes are matched by
name. Case, underscores and spaces do not matter. If either package names no classes, they are matched by position. The
classes of a teacher model are also matched by position if their number is equal but no name is, as with translated
labels; this is reported as a problem.
"""

from __future__ import annotations

from collections import defaultdict, deque
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.model_options import Classes

MAPPINGS_MAX: Final = 128
"""Number of cached mappings: two versions of each of the 64 experts that `[ask]` may name."""


class MappedScores(NamedTuple):
    """Another model's scores, translated into the classes of this device's model."""

    output: FloatArray
    """The scores, in the shape and class order of the local model's output.

    A class that the other model lacks gets 0, or the lowest score if that is negative, as logits may be.
    """
    further: dict[str, float]
    """The scores of the classes that only the other model has."""
    best: int | None
    """The position of the best class in `output`; None if the local model is not known to have that class."""


class ClassMapping(NamedTuple):
    """Maps the classes of another model to those of this device's model."""

    positions: npt.NDArray[np.intp]
    """For each class of the other model, its position among the local model's classes; -1 if it has none."""
    own_count: int
    further: tuple[tuple[int, str], ...]
    """The position and the name of each class that only the other model has."""
    lacking: frozenset[str]
    """The names of the local model's classes that the other model lacks."""
    may_be_partly_renamed: bool
    """Whether some class names differ, although the class count and the positions of shared names are equal."""

    @property
    def has_common_class(self) -> bool:
        """Whether the two models share any class."""
        return len(self.further) < len(self.positions)

    @property
    def may_be_renamed(self) -> bool:
        """Whether the models may use different names for the same classes: the counts are equal, but no name is."""
        return len(self.positions) == self.own_count and not self.has_common_class

    def apply(self, output: FloatArray, shape: tuple[int, ...]) -> MappedScores:
        """Translate the other model's output into the local model's classes and `shape`.

        Several rows, such as a sound's frames, are averaged if the models have different numbers of rows.
        """
        rows = output.reshape(-1, len(self.positions))
        scores = rows.mean(axis=0, dtype=np.float32)
        mapped = np.full(shape, min(0.0, float(rows.min())), np.float32)
        own_rows, is_common = mapped.reshape(-1, self.own_count), self.positions >= 0
        source = rows if len(rows) == len(own_rows) else scores
        own_rows[:, self.positions[is_common]] = source[..., is_common]
        listed: list[float] = scores.tolist()
        further: dict[str, float] = {}
        for at, name in self.further:  # a name may occur twice, as "crane" does in ImageNet
            further[name] = max(listed[at], further.get(name, listed[at]))
        best = int(self.positions[scores.argmax()])
        return MappedScores(mapped, further, best if best >= 0 else None)


@lru_cache(maxsize=MAPPINGS_MAX)
def class_mapping(own: Classes, other: Classes) -> ClassMapping:
    """Match two lists of classes by name. Names that occur several times are matched in their order."""
    own_names, other_names = own.names(), other.names()
    unmatched: defaultdict[str, deque[int]] = defaultdict(deque)
    for at, name in enumerate(own_names):
        unmatched[comparable(name)].append(at)
    positions = np.full(len(other_names), -1, np.intp)
    for at, name in enumerate(other_names):
        if candidates := unmatched[comparable(name)]:
            positions[at] = candidates.popleft()
    further = tuple((at, name) for at, name in enumerate(other_names) if positions[at] < 0)
    lacking = frozenset(own_names) - {own_names[at] for at in positions if at >= 0}
    is_in_place = all(position in {at, -1} for at, position in enumerate(positions.tolist()))
    is_alike = bool(further) and is_in_place and len(other_names) == len(own_names)
    return ClassMapping(positions, len(own_names), further, lacking, is_alike)


def comparable(name: str) -> str:
    """Return a class name in a form in which `Great_White_Shark` equals `great white shark`."""
    return " ".join(name.replace("_", " ").casefold().split())
