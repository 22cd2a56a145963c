"""Which examples a refit is tested on, and what it says about the result."""

from collections import Counter

import numpy as np
import pytest

from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.refit.holdout import Candidate, Origin, hold_back
from flockmq.features.learning.refit.messages import Counted, Quality, Verified
from flockmq.features.learning.refit.next_version import next_version
from flockmq.features.learning.refit.outcome import Outcome
from flockmq.models.packing.builder import load
from tests.features.learning.refit import classifiers
from tests.features.learning.refit.virtual_devices import VirtualFleet, fitter_of


def lessons(classes, frames=10):
    return [
        Candidate(Origin.LESSON, file, best)
        for file, best in enumerate(classes)
        for _ in range(frames)
    ]


def held(examples):
    return [examples[at] for at in sorted(hold_back(examples).positions)]


@pytest.mark.parametrize("classes", [[*range(10)] * 2, sorted([*range(10)] * 2), [*range(5)] * 10])
def test_fifth_of_the_lessons_is_held_back_whole_and_no_class_is_left_unfitted(classes):
    examples = lessons(classes)
    by_lesson = Counter(each.file for each in held(examples))
    by_class = Counter(classes[file] for file in by_lesson)

    assert set(by_lesson.values()) == {10}
    assert len(by_lesson) == hold_back(examples).things == len(classes) // 5
    assert all(count <= classes.count(best) / 2 for best, count in by_class.items())


def test_later_lessons_do_not_change_which_earlier_ones_are_held_back():
    classes = np.random.default_rng(1).integers(6, size=60).tolist()
    for count in range(15, 60):
        earlier = held(lessons(classes[:count]))
        assert earlier == [each for each in held(lessons(classes)) if each.file < count]


def test_one_lesson_for_each_class_is_fitted_on_and_counts_as_no_test():
    examples = lessons(range(10))
    assert (len(held(examples)), hold_back(examples).things) == (20, 0)


@pytest.mark.parametrize("count", range(10, 30))
@pytest.mark.parametrize("classes", [1, 2, 5, 30])
def test_ten_answers_always_give_a_test_and_something_to_fit(count, classes):
    answers = [Candidate(Origin.ANSWER, at, at % classes) for at in range(count)]
    assert 2 <= len(held(answers)) <= count / 2


def test_answers_in_a_row_about_one_class_stay_together():
    answers = [Candidate(Origin.ANSWER, at, at // 8 % 3) for at in range(200)]
    assert set(Counter(each.file // 8 for each in held(answers)).values()) == {8}
    assert hold_back(answers).things == 5


def test_folder_gives_neighbouring_files_of_each_class_from_all_its_parts():
    files = [Candidate(Origin.FOLDER, at, at // 20) for at in range(100)]
    assert [each.file % 20 for each in held(files)] == [*range(20)]
    large = [Candidate(Origin.FOLDER, at, 0) for at in range(150)]
    assert [each.file for each in held(large)] == [*range(10), *range(50, 60), *range(100, 110)]
    assert hold_back(large).things == 15


def outcome_of(*verified):
    names = [*map(str, range(len(verified)))]
    return Outcome(
        None, None, dict.fromkeys(names, Counted({}, 0)), dict(zip(names, verified, strict=True))
    )


def test_interval_is_exact_and_counts_things_instead_of_frames():
    """Newcombe (1998) gives 0.2527 to 0.3676 for 81 of 263."""
    photos = Verified(263, Quality(0, 1), Quality(81, 1), 263)
    frames = Verified(2630, Quality(0, 1), Quality(810, 1), 263)
    same_lessons = Verified(50, Quality(0, 1), Quality(50, 1), 0)
    earlier_release = Verified(50, Quality(0, 1), Quality(50, 1))

    for outcome in outcome_of(photos), outcome_of(frames, same_lessons, earlier_release):
        assert outcome.accuracy()[2:4] == pytest.approx((0.2527, 0.3676), abs=2e-4)
    assert outcome_of(same_lessons, earlier_release).accuracy() is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_accuracy_on_unseen_things_is_within_the_interval_for_lessons_of_similar_frames(
    tmp_path, seed
):
    small, random = classifiers.package(tmp_path, classifiers.tflite()), np.random.default_rng(seed)
    fleet, folder = VirtualFleet(tmp_path, small, 1, 0), ExampleFolder(tmp_path / "lessons")
    for thing, best in zip(*classifiers.pictures(20, seed), strict=True):
        frames = (thing + random.normal(0, 8, (10, *thing.shape))).clip(0, 255)
        folder.add(classifiers.NAMES[best], "", 0, [*map(classifiers.input_of, frames)])
    fleet.devices["d0"].fitter = fitter_of(tmp_path, small)

    outcome = fleet.refit()

    ((kind, data),) = next_version(small, "2", outcome.classes, outcome.change).contents.items()
    told = outcome.accuracy()
    assert (told.examples, told.things) == (40, 4)
    assert told.low <= classifiers.accuracy(load(data, "new", kind)) <= told.high
