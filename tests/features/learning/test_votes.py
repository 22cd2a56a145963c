"""Lessons of many teachers become one mean for each label, and no device counts for more than one vote."""

import itertools

import numpy as np
import pytest

from flockmq.features.learning.votes import MAKER, OWN, LabelVotes, weighted_median


def at(*values):
    return np.array(values, np.float32)


def joined(lessons):
    """Return all means after these lessons."""
    votes = LabelVotes()
    for teacher, means in lessons:
        votes.teach(teacher, means)
    while votes.refresh():
        pass
    return votes


def means(votes):
    return {name: mean.tolist() for name, mean in votes._means.items()}


def test_nearest_label_is_the_answer():
    votes = joined([("a", {"drill": at(1, 0), "saw": at(0, 1)})])
    assert votes.nearest(at(0.9, 0.2)) == ("drill", pytest.approx(0.2236, abs=1e-3))
    assert votes.nearest(at(0, 2)).label == "saw"
    votes.teach("a", {"saw": at(0, 1)})
    assert votes.nearest(at(0.9, 0.2)).label == "saw"
    votes.teach("a", {})
    assert votes.nearest(at(0.9, 0.2)) is None
    assert votes.labels() == {}


def test_answer_at_once_is_without_new_changes():
    votes = joined([("a", {"drill": at(1, 0)})])
    votes.teach("a", {"saw": at(1, 0)})
    assert votes.nearest(at(1, 0), now=True).label == "drill"
    assert votes.nearest(at(1, 0)).label == "saw"
    assert votes.count == 1


def test_spellings_are_one_label_and_the_own_one_is_shown():
    lessons = [
        ("b", {"DRILL": at(1, 0)}),
        ("a", {" drill": at(1, 0)}),
        (MAKER, {"Drill": at(1, 0)}),
        (OWN, {"dRill": at(1, 0)}),
    ]
    votes = joined(lessons)
    assert votes.labels() == {"dRill": {who: next(iter(means)) for who, means in lessons}}
    for teacher, shown in ((OWN, "Drill"), (MAKER, " drill"), ("a", "DRILL")):
        votes.teach(teacher, {})
        assert votes.nearest(at(1, 0)).label == shown


def test_order_of_arrival_does_not_matter():
    random = np.random.default_rng(1)
    lessons = [
        (who, {name: random.normal(size=3).astype(np.float32) for name in names})
        for who, names in ((MAKER, "ab"), (OWN, "b"), ("x", "abc"), ("y", "c"), ("z", "ac"))
    ]
    found = [joined(order) for order in itertools.permutations(lessons)]
    assert all(means(each) == means(found[0]) for each in found)
    # Nor does what was taught and forgotten before.
    found[1].teach("y", {"d": at(9, 9, 9), "a": at(9, 9, 9)})
    found[1].teach("w", {"a": at(9, 9, 9)})
    found[1].nearest(at(0, 0, 0))
    found[1].teach("w", {})
    found[1].teach("y", dict(lessons)["y"])
    found[1].nearest(at(0, 0, 0))
    assert means(found[1]) == means(found[0])


def test_liar_moves_a_label_no_further_than_honest_teachers_do():
    honest = [(f"honest-{number}", {"a": at(number), "b": at(-number)}) for number in range(5)]
    for lie in ({"a": at(1e9)}, {"a": at(1e9), "b": at(1e9)}, {str(n): at(1e9) for n in range(60)}):
        found = means(joined([*honest, ("liar", {"a": at(1e9), **lie})]))
        assert 2 <= found["a"][0] <= 3
        assert -2 <= found["b"][0] <= -1


def test_device_that_teaches_one_label_has_no_more_votes_for_it_than_others():
    honest = [(f"honest-{number}", {"a": at(0), "b": at(0)}) for number in range(3)]
    liars = [(f"liar-{number}", {"a": at(1)}) for number in range(2)]
    assert means(joined([*honest, *liars]))["a"] == [0]


def test_own_lessons_count_more_than_those_of_a_few_others():
    others = [(f"other-{number}", {"a": at(0)}) for number in range(3)]
    assert means(joined([*others, (OWN, {"a": at(1), "b": at(1)})]))["a"] == [1]
    many = [(f"other-{number}", {"a": at(0)}) for number in range(9)]
    assert means(joined([*many, (OWN, {"a": at(1)})]))["a"] == [0]


@pytest.mark.slow
def test_a_thousand_labels_are_told_apart():
    random = np.random.default_rng(1)
    known = {f"label {n}": random.normal(size=16).astype(np.float32) for n in range(1_000)}
    votes = joined([(MAKER, known)])
    assert all(votes.nearest(mean).label == name for name, mean in known.items())


def test_median_is_between_the_middle_vectors():
    values = [at(1, 5), at(2, 4), at(9, 0)]
    assert weighted_median(values, [1, 1, 1]).tolist() == [2, 4]
    assert weighted_median(values[:2], [1, 1]).tolist() == [1.5, 4.5]
    assert weighted_median(values, [1, 1, 3]).tolist() == [9, 0]
    assert weighted_median(values, [0.1, 0.2, 0.3]).tolist() == [5.5, 2]
    assert weighted_median(values[:1], [0.01]).tolist() == [1, 5]
