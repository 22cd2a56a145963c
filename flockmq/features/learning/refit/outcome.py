"""Judges the results of a refit: which classes it changes, whether it is an improvement, and how sure that is."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.refit.limits import (
    CHANGE_VALUES_MAX,
    CLASS_EXAMPLES_MIN,
    CLASSES_MAX,
    EXAMPLES_MIN,
)
from flockmq.features.learning.refit.scoring import likely_range

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.learning.refit.messages import Counted, Verified
    from flockmq_agent.core.interfaces.backend import Array

RARE_FRACTION: Final = 0.01
"""Classes below this fraction of the examples keep their weights, unless they are a tenth as frequent as the first.
They are mostly a teacher's mistakes: with a fifth of this fraction, three times as many classes changed, and the model
forgot twice as much (measured)."""
TEACHER_SHARE_MIN: Final = 0.01
"""The lowest fraction of questions that is suggested. A few examples without a mistake do not prove that none occur."""


class NoRefitError(Exception):
    """The examples cannot give a better version. The text says why."""


class Accuracy(NamedTuple):
    """The fractions of right answers on things that were not fitted on, from 0 to 1."""

    before: float
    after: float
    low: float
    high: float
    """`low` and `high` are the 95 % confidence interval of `after`."""
    examples: int
    things: int
    """How many independent examples those are worth."""


class Outcome(NamedTuple):
    """The combined change, and what devices have found on their held-back examples."""

    classes: Array
    change: Array
    """A row for each of `classes`, as `LinearLayer.add` takes it."""
    counted: dict[str, Counted]
    """By each device that has contributed."""
    verified: dict[str, Verified]
    """By each of those that has stayed to the end."""

    @property
    def improved(self) -> list[str]:
        """The devices whose error has fallen. On few examples, that varies less than the number of right answers."""
        return [
            name
            for name, result in self.verified.items()
            if result.after.error < result.before.error
        ]

    @property
    def objection(self) -> str:
        """Why the change must not become a version; empty if it may."""
        devices, improved = len(self.counted), len(self.improved)
        if 2 * improved <= devices:
            return f"only {improved} of {devices} devices have improved"
        fewer = sum(result.after.right < result.before.right for result in self.verified.values())
        if 2 * fewer > devices:
            return f"{fewer} of {devices} devices give fewer right answers"
        return ""

    @property
    def labelled_fraction(self) -> float:
        """The fraction of the examples that people have labelled."""
        labelled = sum(count.labelled for count in self.counted.values())
        return min(1.0, labelled / sum(count.examples for count in self.counted.values()))

    def accuracy(self) -> Accuracy | None:
        """Return the accuracy at the devices that have held back whole things; None if none has."""
        tests = [
            (result, max(1.0, result.things)) for result in self.verified.values() if result.things
        ]
        if not tests:
            return None
        examples = sum(result.held_back for result, _ in tests)
        things = examples**2 / sum(result.held_back**2 / own for result, own in tests)
        before = min(1.0, sum(result.before.right for result, _ in tests) / examples)
        after = min(1.0, sum(result.after.right for result, _ in tests) / examples)
        return Accuracy(before, after, *likely_range(after, things), examples, round(things))

    def teacher_shares(self) -> tuple[float, float] | None:
        """Return the mean fraction of questions, and the fraction that would now suffice; None without a teacher.

        Questions serve to correct mistakes, so the estimate lets them fall in proportion to the mistakes.
        """
        asking = [name for name in self.verified if self.counted[name].teacher_share]
        if not asking:
            return None
        fraction = sum(self.counted[name].teacher_share for name in asking) / len(asking)
        results = [self.verified[name] for name in asking]
        before = sum(result.held_back - result.before.right for result in results)
        after = sum(result.held_back - result.after.right for result in results)
        sufficient = fraction * after / before if after < before and before > 0 else fraction
        return fraction, min(fraction, max(sufficient, TEACHER_SHARE_MIN))


def choose_classes(counts: Iterable[Counted], classes: int, features: int) -> tuple[int, ...]:
    """Return the classes to refit, of a layer with so many classes and features. Raises NoRefitError.

    Each device has the same weight in that, whatever it claims to have.
    """
    examples, fractions = Counter[int](), np.zeros(classes)
    for counted in counts:
        examples.update(counted.classes)
        fractions[[*counted.classes]] += np.array([*counted.classes.values()]) / counted.examples
    if examples.total() < EXAMPLES_MIN:
        raise NoRefitError(
            f"there are {examples.total()} usable examples, and a refit needs {EXAMPLES_MIN}; collect more"
        )
    if sum(count >= CLASS_EXAMPLES_MIN for count in examples.values()) < 2:
        raise NoRefitError(
            "the examples show only one class, so the model would learn to answer that always; a second class "
            f"needs {CLASS_EXAMPLES_MIN} examples"
        )
    frequent = np.count_nonzero(
        fractions >= min(RARE_FRACTION * fractions.sum(), fractions.max() / 10)
    )
    count = min(int(frequent), CLASSES_MAX, CHANGE_VALUES_MAX // (features + 1))
    return tuple(sorted(np.argsort(-fractions, kind="stable")[:count].tolist()))
