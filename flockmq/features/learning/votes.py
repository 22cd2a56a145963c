"""Robust aggregation of lessons from the model's maker, this device and other devices into one mean per label.

A label's mean is the element-wise weighted median of the means that its teachers report. Each other device has one vote
in total, divided among the labels that it teaches, so a device that teaches everything wrong moves each label only
slightly. A device's weight per label is also capped at that of a device with the median number of labels. Otherwise two
malicious devices that teach only one label could outvote devices that teach several. There are no rounds, and the order
of arrival does not matter.
"""

from __future__ import annotations

from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.label_names import label_key

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import numpy.typing as npt

    from flockmq.features.learning.label_space import Vector

MAKER: Final = "/maker"
OWN: Final = "/own"
"""MAKER and OWN are the teacher ids of the model's maker and of this device. No device id contains a slash."""
MAKER_VOTES: Final = 1.0
OWN_VOTES: Final = 4.0
"""Weight of this device's own lessons, per label. People, rooms and machines differ, and where they differ most, local
lessons are better than those of all other devices."""


class NearestLabel(NamedTuple):
    """The label whose mean is nearest."""

    label: str
    distance: float


class LabelVotes:
    """The teachers' votes on the labels of one model, and the nearest-mean classifier that results from them."""

    def __init__(self) -> None:
        self._taught: dict[str, dict[str, Vector]] = {}
        """The mean vectors, by teacher and then by label key."""
        self._spellings: dict[str, dict[str, str]] = {}
        """The spellings of the labels, by label key and then by teacher."""
        self._means: dict[str, Vector] = {}
        self._changed: set[str] = set()
        self._weight_max = 1.0
        """Maximum weight of another device for one label."""
        self._is_current = True
        """Whether `_names`, `_rows` and `_squares` reflect all changes to `_means`."""
        self._names: list[str] = []
        self._rows: npt.NDArray[np.float32] = np.zeros((0, 1), np.float32)
        """The mean vectors, in the order of `_names`."""
        self._squares: npt.NDArray[np.float32] = np.zeros(0, np.float32)
        """The squared norm of each mean."""

    def teach(self, teacher: str, means: Mapping[str, Vector]) -> None:
        """Replace all label means of one teacher."""
        before = self._taught.pop(teacher, {})
        now = {label_key(name): mean for name, mean in means.items()}
        if now:
            self._taught[teacher] = now
        for key in before:
            self._spellings[key].pop(teacher, None)
        for name in means:
            self._spellings.setdefault(label_key(name), {})[teacher] = name
        # Recompute all of the teacher's labels, since their weights depend on how many labels it teaches.
        self._changed |= before.keys() | now.keys()
        others = self._taught.keys() - {MAKER, OWN}
        weight_max = 1 / median(len(self._taught[other]) for other in others) if others else 1.0
        if weight_max != self._weight_max:
            self._weight_max = weight_max
            self._changed |= self._means.keys()

    @property
    def count(self) -> int:
        """The number of labels."""
        return sum(map(bool, self._spellings.values()))

    def labels(self) -> dict[str, dict[str, str]]:
        """Return all labels, each with its teachers and how they spell it."""
        return {
            self._spelling(key): dict(spellings)
            for key, spellings in self._spellings.items()
            if spellings
        }

    def refresh(self) -> bool:
        """Recompute the mean of one changed label. Return whether to call again."""
        if self._changed:
            self._aggregate(self._changed.pop())
            return True
        if not self._is_current:
            keys = sorted(self._means)
            self._names = [self._spelling(key) for key in keys]
            self._rows = np.array([self._means[key] for key in keys], np.float32)
            self._squares = np.einsum("ij,ij->i", self._rows, self._rows) if keys else self._rows
            self._is_current = True
        return False

    def nearest(self, vector: Vector, *, now: bool = False) -> NearestLabel | None:
        """Return the label whose mean is nearest to a vector; None if there are no labels.

        Args:
            vector: The vector.
            now: Whether to answer at once, ignoring changes that `refresh` has not applied yet.
        """
        while not now and self.refresh():
            pass
        if not self._names:
            return None
        best = int(np.argmin(self._squares - 2 * (self._rows @ vector)))
        return NearestLabel(self._names[best], float(np.linalg.norm(self._rows[best] - vector)))

    def _aggregate(self, key: str) -> None:
        device_means = [(who, taught[key]) for who, taught in self._taught.items() if key in taught]
        self._is_current = False
        if not device_means:
            self._means.pop(key, None)
            self._spellings.pop(key, None)
            return
        votes = [self._votes(who) for who, _ in device_means]
        self._means[key] = weighted_median([mean for _, mean in device_means], votes)

    def _votes(self, teacher: str) -> float:
        """Return a teacher's weight for each of its labels."""
        fixed = {MAKER: MAKER_VOTES, OWN: OWN_VOTES}
        return fixed.get(teacher, min(self._weight_max, 1 / len(self._taught[teacher])))

    def _spelling(self, key: str) -> str:
        """Return a label's spelling: this device's, else the maker's, else that of the first device by name."""
        spellings = self._spellings[key]
        return spellings.get(OWN) or spellings.get(MAKER) or spellings[min(spellings)]


def weighted_median(vectors: Sequence[Vector], votes: Sequence[float]) -> Vector:
    """Return the element-wise weighted median of vectors. A tie gives the mean of the two middle values."""
    values = np.stack(vectors)
    order = np.argsort(values, axis=0)
    ordered = np.take_along_axis(values, order, axis=0)
    cumulative = np.cumsum(np.asarray(votes)[order], axis=0)
    half = cumulative[-1] / 2
    margin = half * 1e-9
    low = np.argmax(cumulative >= half - margin, axis=0)
    high = np.argmax(cumulative > half + margin, axis=0)
    columns = np.arange(values.shape[1])
    middle: Vector = (ordered[low, columns] + ordered[high, columns]) / 2
    return middle.astype(np.float32)
