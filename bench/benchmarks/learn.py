"""`learn`: measures how well a watch recognises exercises that other people have taught their watches.

Each of ten people is the newcomer in turn, with a watch on either wrist. Three of the others supply the model maker's
recordings of four of the seven exercises. The remaining six wear twelve watches. Each of these watches was taught two
exercises, with 17 seconds of each. The seed decides people's roles and the exercises that the maker knows.

A watch learns, shares and recognises with the code of a device. All exercises have equal weight. The newcomer teaches
the first 17 seconds of two recordings (less if little would remain), and is tested on the rest of all seven. Finally,
the benchmark measures the time until 24 devices use a new label.

Lying watches label one exercise with the mean vector of another. They do most harm if they teach two exercises, as
honest watches do: three liars then outvote the two or three honest watches that teach each exercise. No voting rule can
prevent that.

Two choices were made after the results were seen, so the figures may be optimistic. The features were chosen from five
sets; the others reach 0.77 to 0.78 on a newcomer's watch. And a watch that teaches only one exercise gets no more votes
for it than other watches.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from bench.common.progress import in_parts, note_position
from bench.common.result import BenchResult
from bench.learning.recordings import HZ, WINDOW, Watch, features, recordings
from bench.learning.spread import seconds_until_all_know
from flockmq.features.learning.examples import StoredLesson
from flockmq.features.learning.label_space import VALUES_MAX, LabelSpace
from flockmq.features.learning.local_lessons import OwnLesson, OwnLessons
from flockmq.features.learning.votes import MAKER, OWN, LabelVotes
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.lesson import LabelMean, Lesson

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from bench.learning.recordings import Array
    from flockmq.features.learning.label_space import Vector

__all__ = ["run"]

SEEDS: Final = 10
LESSON: Final = 17 * HZ
MAKERS: Final = 3
"""Number of people whose recordings the model's maker has."""
KNOWN: Final = 4
"""Number of exercises that the model's maker knows."""
TAUGHT: Final = 2
"""Number of exercises that each watch is taught."""
LIARS: Final = 3

Means = dict[str, "Vector"]


class Accuracy(NamedTuple):
    """Shares of windows in which the right exercise is recognised."""

    all: float
    known: float
    """Accuracy on the exercises that the maker knows."""
    new: float


class Fleet(NamedTuple):
    """The lessons and test data of one trial."""

    space: LabelSpace
    lessons: Sequence[Means]
    """The lessons of each watch but the newcomer's, as other watches receive them."""
    own: Means
    """The lessons that the newcomer teaches."""
    tests: Mapping[str, Sequence[Vector]]
    """The test vectors, by exercise."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run several trials with each person as the newcomer, then time a label's spread over a fleet."""
    del only
    note_position("part", 1, 2, "accuracy")
    result = await asyncio.to_thread(_run, 1 if quick else SEEDS)
    note_position("part", 2, 2, "spread")
    spread = await seconds_until_all_know(*((3, 1) if quick else (24, 5)))
    result.ratios["until_all_know_s"] = max(spread)
    return result


def _run(seeds: int) -> BenchResult:
    result = BenchResult("learn")
    recorded = recordings()
    found: dict[str, list[Accuracy]] = {}
    for seed in in_parts(range(seeds), "seed"):
        for number, newcomer in enumerate(sorted(recorded)):
            random = np.random.default_rng([seed, number])
            fleet = _fleet(recorded, newcomer, random)
            for case, lessons, own in _cases(fleet, random):
                found.setdefault(case, []).append(_accuracy(fleet, lessons, own))
    means = {case: Accuracy(*np.mean(each, axis=0).tolist()) for case, each in found.items()}
    for case, mean in means.items():
        result.add(case, **mean._asdict())
    honest = means["taught by others"]
    result.ratios |= {
        "newcomer": honest.all,
        "newcomer_new": honest.new,
        "newcomer_taught_too": means["taught by others and its owner"].all,
        "lost_to_liars": honest.all - means["three lie about all"].all,
        "lost_to_liars_about_two": honest.all - means["three lie about two"].all,
        "bytes_per_label": _message_bytes(2) - _message_bytes(1),
    }
    return result


def _message_bytes(labels: int) -> int:
    """Return the size of a message with this many labels, whose vectors are as long as possible."""
    mean = LabelMean(LESSON // HZ, bytes(2 * VALUES_MAX))
    return len(encode(Lesson("0" * 64, {f"exercise {number}": mean for number in range(labels)})))


def _fleet(
    recorded: Mapping[Watch, Mapping[str, Array]], newcomer: Watch, random: np.random.Generator
) -> Fleet:
    """Choose the people who supply the maker's recordings, and let all others teach their watches."""
    exercises = random.permutation(sorted(recorded[newcomer])).tolist()
    people = random.permutation(sorted({each.person for each in recorded} - {newcomer.person}))
    makers = set(people[:MAKERS].tolist())
    known = {
        exercise: np.concatenate(
            [features(each[exercise]) for watch, each in recorded.items() if watch.person in makers]
        )
        for exercise in exercises[:KNOWN]
    }
    space = LabelSpace.fitted(known)
    others = [each for each in recorded if each.person not in {*makers, newcomer.person}]
    lessons = []
    # All exercises are taught equally often, and not always in the same pairs.
    turn = random.permutation(exercises).tolist() * (TAUGHT * len(others))
    for at, number in enumerate(random.permutation(len(others))):
        chosen = turn[TAUGHT * at : TAUGHT * (at + 1)]
        taught = {each: recorded[others[number]][each][:LESSON] for each in chosen}
        shared = _learnt(space, taught).shared()
        lessons.append(
            {
                label: np.frombuffer(each.mean, "<f2").astype(np.float32)
                for label, each in shared.items()
            }
        )
    own, tests = {}, {}
    for exercise, recording in recorded[newcomer].items():
        end = min(LESSON, len(recording) - WINDOW)
        tests[exercise] = [space.vector(each) for each in features(recording[end:])]
        if exercise in turn[-TAUGHT:]:
            own[exercise] = recording[:end]
    return Fleet(space, lessons, _learnt(space, own).means(), tests)


def _learnt(space: LabelSpace, taught: Mapping[str, Array]) -> OwnLessons:
    """Return the lessons that a watch learns from these recordings."""
    lessons = []
    for label, recording in taught.items():
        vectors = [space.vector(each) for each in features(recording)]
        stored = StoredLesson(label, "", 0, len(vectors), Path(), 0)
        lessons.append(OwnLesson(stored, vectors))
    return OwnLessons(lessons)


def _cases(
    fleet: Fleet, random: np.random.Generator
) -> list[tuple[str, Sequence[Means], Means | None]]:
    """Return each case: its name, the lessons of others, and the newcomer's own."""
    lessons = fleet.lessons
    names = random.permutation(sorted(fleet.tests)).tolist()
    means = {
        name: np.mean([each[name] for each in lessons if name in each], axis=0) for name in names
    }
    lies = {name: means[other] for name, other in zip(names, names[1:] + names[:1], strict=True)}
    two = {name: lies[name] for name in names[:TAUGHT]}
    return [
        ("shipped model", [], None),
        ("taught by its owner", [], fleet.own),
        ("taught by others", lessons, None),
        ("taught by others and its owner", lessons, fleet.own),
        ("three lie about all", [lies] * LIARS + [*lessons[LIARS:]], None),
        ("three lie about two", [two] * LIARS + [*lessons[LIARS:]], None),
    ]


def _accuracy(fleet: Fleet, lessons: Sequence[Means], own: Means | None) -> Accuracy:
    """Test the newcomer's watch."""
    votes = LabelVotes()
    votes.teach(MAKER, fleet.space.means)
    votes.teach(OWN, own or {})
    for number, lesson in enumerate(lessons):
        votes.teach(f"watch-{number}", lesson)
    right = {}
    for exercise, vectors in fleet.tests.items():
        nearest = [votes.nearest(each) for each in vectors]
        right[exercise] = np.mean([bool(each and each.label == exercise) for each in nearest])
    known = [share for exercise, share in right.items() if exercise in fleet.space.means]
    new = [share for exercise, share in right.items() if exercise not in fleet.space.means]
    return Accuracy(*(float(np.mean(shares)) for shares in ([*right.values()], known, new)))
