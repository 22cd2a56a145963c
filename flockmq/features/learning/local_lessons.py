"""A device's own lessons, as vectors in the label space of one model version.

Every fifth example is held out as a test set. The test set measures the recognition rate, and shows whether a new
version is worse.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.label_names import label_key
from flockmq.features.learning.votes import MAKER, OWN, LabelVotes
from flockmq_agent.contract.payloads.lesson import EXAMPLES_MAX, LabelMean

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from flockmq.features.learning.examples import StoredLesson
    from flockmq.features.learning.label_space import Vector

TESTED: Final = 5
SHARED_FROM: Final = 3
"""Minimum number of examples for sharing a label. A mean of fewer describes one moment rather than the label."""
DEVIATIONS: Final = 3.0
"""Significance threshold: lost examples must exceed gained examples by this many standard deviations (sign test)."""


class OwnLesson(NamedTuple):
    """A lesson, with the vector of each of its examples."""

    stored: StoredLesson
    vectors: Sequence[Vector]

    @property
    def learnt(self) -> list[Vector]:
        """The training vectors, which contribute to the label's mean."""
        return [vector for number, vector in enumerate(self.vectors, 1) if number % TESTED]

    @property
    def tested(self) -> Sequence[Vector]:
        """The held-out test vectors."""
        return self.vectors[TESTED - 1 :: TESTED]


class OwnLabel:
    """A device's own lessons for one label, with their mean and test set.

    Args:
        lessons: The label's lessons, the oldest first.
    """

    def __init__(self, lessons: Sequence[OwnLesson]) -> None:
        self.lessons = lessons
        self.name = lessons[-1].stored.label
        """The label as spelt in the newest lesson."""
        learnt = [vector for lesson in lessons for vector in lesson.learnt]
        self.learnt = len(learnt)
        self.mean: Vector = np.mean(learnt, axis=0)
        self.tested = [vector for lesson in lessons for vector in lesson.tested]
        self.recognised = 0
        """Number of test vectors that are recognised; `OwnLessons.test` updates it."""


class OwnLessons:
    """All lessons of a device that fit the running version.

    Args:
        lessons: The lessons, the oldest first.
    """

    def __init__(self, lessons: Iterable[OwnLesson] = ()) -> None:
        by_key: dict[str, list[OwnLesson]] = {}
        for lesson in lessons:
            by_key.setdefault(label_key(lesson.stored.label), []).append(lesson)
        self._labels = {key: OwnLabel(label_lessons) for key, label_lessons in by_key.items()}

    def change(self, label: str, lessons: Sequence[OwnLesson]) -> None:
        """Replace the lessons for a label. An empty sequence removes the label."""
        self._labels.pop(label_key(label), None)
        if lessons:
            self._labels[label_key(label)] = OwnLabel(lessons)

    def about(self, label: str) -> OwnLabel | None:
        """Return the entry for a label in any spelling; None if it was not taught."""
        return self._labels.get(label_key(label))

    def means(self) -> dict[str, Vector]:
        """Return the mean of each label."""
        return {label.name: label.mean for label in self._labels.values()}

    def shared(self) -> dict[str, LabelMean]:
        """Return the means that may be shared: those of labels with at least SHARED_FROM training examples."""
        return {
            label.name: LabelMean(
                min(label.learnt, EXAMPLES_MAX), label.mean.astype("<f2").tobytes()
            )
            for label in self._labels.values()
            if label.learnt >= SHARED_FROM
        }

    def test(self, votes: LabelVotes) -> Iterator[None]:
        """Count the recognised test examples of each label, yielding after each label."""
        for key, label in [*self._labels.items()]:
            label.recognised = sum(_recognised(votes, key, label))
            yield

    def recognised(self, maker: Mapping[str, Vector]) -> list[bool]:
        """Return whether each test example is recognised, without the lessons of other devices.

        Args:
            maker: The means that the model's maker ships.
        """
        votes = LabelVotes()
        votes.teach(MAKER, maker)
        votes.teach(OWN, self.means())
        # Sort the labels, since the results of two versions are compared pairwise.
        return [
            is_recognised
            for key, label in sorted(self._labels.items())
            for is_recognised in _recognised(votes, key, label)
        ]


def _recognised(votes: LabelVotes, key: str, label: OwnLabel) -> list[bool]:
    predictions = map(votes.nearest, label.tested)
    return [nearest is not None and label_key(nearest.label) == key for nearest in predictions]


def fewer_recognised(now: Sequence[bool], before: Sequence[bool]) -> str:
    """Describe how a version recognises fewer examples than its predecessor; empty if not significant.

    Args:
        now: Whether the new version recognises each example.
        before: Whether the previous version recognises each example; empty if there was no previous version.
    """
    if len(now) != len(before):
        return ""  # some examples are incompatible with one of the versions
    lost = sum(b and not n for n, b in zip(now, before, strict=True))
    won = sum(n and not b for n, b in zip(now, before, strict=True))
    if lost - won <= DEVIATIONS * math.sqrt(lost + won):
        return ""
    return f"it recognises {sum(now)} of {len(now)} taught examples, and the previous version {sum(before)}"
