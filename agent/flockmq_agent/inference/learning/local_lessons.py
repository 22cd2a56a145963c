"""What people have taught this device, as one version of its model sees it.

Every fifth example is not learnt. These show how many are recognised, and whether a new version recognises fewer.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.payloads.lesson import EXAMPLES_MAX, LabelMean
from flockmq_agent.inference.learning.label_names import key_of
from flockmq_agent.inference.learning.votes import MAKER, OWN, Votes

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.inference.learning.examples import StoredLesson
    from flockmq_agent.inference.learning.label_space import Vector

__all__ = ["OwnLabel", "OwnLesson", "OwnLessons", "fewer_recognised"]

TESTED: Final = 5
SHARED_FROM: Final = 3
"""Examples. A mean of fewer says more about one moment than about the label."""
DEVIATIONS: Final = 3.0
"""How many standard deviations of chance more examples must be lost than won."""


class OwnLesson(NamedTuple):
    """A lesson, with the vector of each of its examples."""

    stored: StoredLesson
    vectors: Sequence[Vector]

    @property
    def learnt(self) -> list[Vector]:
        """The vectors that count."""
        return [each for number, each in enumerate(self.vectors, 1) if number % TESTED]

    @property
    def tested(self) -> Sequence[Vector]:
        """The others."""
        return self.vectors[TESTED - 1 :: TESTED]


class OwnLabel:
    """What a device was taught about one label.

    Args:
        lessons: Its lessons, the oldest first.
    """

    def __init__(self, lessons: Sequence[OwnLesson]) -> None:
        self.lessons = lessons
        self.name = lessons[-1].stored.label
        """As its last teacher wrote it."""
        learnt = [vector for each in lessons for vector in each.learnt]
        self.learnt = len(learnt)
        self.mean: Vector = np.mean(learnt, axis=0)
        self.tested = [vector for each in lessons for vector in each.tested]
        self.recognised = 0
        """How many of those tested; `OwnLessons.test` counts them."""


class OwnLessons:
    """All lessons of a device that fit the running version.

    Args:
        lessons: The lessons, the oldest first.
    """

    def __init__(self, lessons: Iterable[OwnLesson] = ()) -> None:
        by_key: dict[str, list[OwnLesson]] = {}
        for each in lessons:
            by_key.setdefault(key_of(each.stored.label), []).append(each)
        self._labels = {key: OwnLabel(found) for key, found in by_key.items()}

    def change(self, label: str, lessons: Sequence[OwnLesson]) -> None:
        """Replace the lessons about a label; without any it is forgotten."""
        self._labels.pop(key_of(label), None)
        if lessons:
            self._labels[key_of(label)] = OwnLabel(lessons)

    def about(self, label: str) -> OwnLabel | None:
        """Return what is known about a label, however it was written."""
        return self._labels.get(key_of(label))

    def means(self) -> dict[str, Vector]:
        """Return the mean of each label."""
        return {each.name: each.mean for each in self._labels.values()}

    def shared(self) -> dict[str, LabelMean]:
        """Return what other devices may know."""
        return {
            each.name: LabelMean(min(each.learnt, EXAMPLES_MAX), each.mean.astype("<f2").tobytes())
            for each in self._labels.values()
            if each.learnt >= SHARED_FROM
        }

    def test(self, votes: Votes) -> Iterator[None]:
        """Count which examples that were not learnt are recognised: one label at each step."""
        for key, label in [*self._labels.items()]:
            label.recognised = sum(_recognised(votes, key, label))
            yield

    def recognised(self, maker: Mapping[str, Vector]) -> list[bool]:
        """Return which of the examples that were not learnt are recognised, without the lessons of other devices.

        Args:
            maker: The means that the model's maker ships.
        """
        votes = Votes()
        votes.teach(MAKER, maker)
        votes.teach(OWN, self.means())
        # In one order for all versions, since they are compared.
        return [
            each
            for key, label in sorted(self._labels.items())
            for each in _recognised(votes, key, label)
        ]


def _recognised(votes: Votes, key: str, label: OwnLabel) -> list[bool]:
    found = map(votes.nearest, label.tested)
    return [nearest is not None and key_of(nearest.label) == key for nearest in found]


def fewer_recognised(now: Sequence[bool], before: Sequence[bool]) -> str:
    """Describe how many fewer examples a version recognises than the one before; empty if chance explains it.

    Args:
        now: Whether it recognises each example.
        before: The same for the version before; empty if there was none.
    """
    if len(now) != len(before):
        return ""  # some examples do not fit one of them
    lost = sum(b and not n for n, b in zip(now, before, strict=True))
    won = sum(n and not b for n, b in zip(now, before, strict=True))
    if lost - won <= DEVIATIONS * math.sqrt(lost + won):
        return ""
    return f"it recognises {sum(now)} of {len(now)} taught examples, and the previous version {sum(before)}"
