"""Chooses the fifth of the examples on which a refit is tested. It does no I/O.

A test says something about new things only if none of its things was fitted on. So examples that may show the same
thing stay together: the frames of a lesson, a teacher's answers in a row that name one class, or neighbouring files.

Whether a lesson is held back depends only on the earlier ones. A later refit of the new version therefore tests on
lessons that this one has not fitted on, unless earlier lessons were deleted in between.
"""

from __future__ import annotations

import enum
import math
from collections import Counter, defaultdict
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.learning.refit.limits import HELD_BACK_MIN

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FOLDS: Final = 5
"""The examples are divided into this many folds, of which one is held back for the test."""
IN_ROW_MAX: Final = 10
"""Maximum answers or files in a row that stay together: two seconds of a camera at its default rate."""
FILES_PER_THING: Final = 2
"""The number of neighbouring files that count as one independent example, since they tend to show the same thing. On
photos that were sorted by camera, the measured variance of the accuracy was 1.7 times that of independent photos."""


class Origin(enum.Enum):
    """Where an example comes from."""

    LESSON = enum.auto()
    ANSWER = enum.auto()
    FOLDER = enum.auto()


class Candidate(NamedTuple):
    """What the choice knows about an example."""

    origin: Origin
    file: int
    """Equal for the examples of one file, such as a lesson."""
    best: int
    """Its class."""


class Holdout(NamedTuple):
    """The examples that are held back."""

    positions: frozenset[int]
    things: float
    """How many independent examples they are worth; 0 if their things are also fitted on."""


def hold_back(examples: Sequence[Candidate]) -> Holdout:
    """Choose among examples, of which the oldest lessons come first."""
    lessons, answers, files = (
        [at for at, example in enumerate(examples) if example.origin is origin] for origin in Origin
    )
    by_lesson = [[*group] for _, group in groupby(lessons, lambda at: examples[at].file)]
    rows = ([*group] for _, group in groupby(answers, lambda at: examples[at].best))
    in_row = [piece for row in rows for piece in _pieces(row, IN_ROW_MAX)]
    things = [
        *_every_fifth(by_lesson, examples, fitted_first=1),
        *_every_fifth(in_row, examples, fitted_first=0),
        *(
            piece
            for row in _fifth_of_each_class(files, examples)
            for piece in _pieces(row, FILES_PER_THING)
        ),
    ]
    if len(things) < HELD_BACK_MIN:  # as with one lesson for each class
        return Holdout(frozenset(range(FOLDS - 1, len(examples), FOLDS)), 0.0)
    positions = frozenset(at for thing in things for at in thing)
    # Kish's effective sample size, for examples of one thing that are all right or all wrong.
    return Holdout(positions, len(positions) ** 2 / sum(len(thing) ** 2 for thing in things))


def _every_fifth(
    things: Sequence[list[int]], examples: Sequence[Candidate], fitted_first: int
) -> Iterator[list[int]]:
    """Yield a fifth of the things, and about a fifth of each class, in whatever order classes take turns.

    `fitted_first` things of each class are fitted on in any case, since people want each class to be learnt.
    """
    fitted, held_back = Counter[int](), Counter[int]()
    for seen, thing in enumerate(things):
        best = examples[thing[0]].best
        is_due = FOLDS * held_back.total() <= seen
        if is_due and fitted[best] >= fitted_first + (FOLDS - 1) * held_back[best]:
            held_back[best] += 1
            yield thing
        else:
            fitted[best] += 1


def _fifth_of_each_class(
    files: Sequence[int], examples: Sequence[Candidate]
) -> Iterator[list[int]]:
    """Yield a fifth of each class's files, as rows of neighbours that are spread evenly.

    Each class begins at another place, so that no day or camera is favoured if names are sorted by those.
    """
    by_class: defaultdict[int, list[int]] = defaultdict(list)
    for at in files:
        by_class[examples[at].best].append(at)
    for rank, own in enumerate(by_class.values()):
        blocks = math.ceil(len(own) / (FOLDS * IN_ROW_MAX))
        for block in _pieces(own, math.ceil(len(own) / blocks)):
            count = round(len(block) / FOLDS)
            start = (len(block) - count) * (rank % FOLDS) // (FOLDS - 1)
            yield block[start : start + count]


def _pieces(row: list[int], length: int) -> list[list[int]]:
    return [row[start : start + length] for start in range(0, len(row), length)]
