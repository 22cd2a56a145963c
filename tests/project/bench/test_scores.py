"""MOTA and IDF1 of tracks whose scores can be worked out by hand."""

import pytest

from bench.tracking.scores import Scores, score_tracks

TRUTH = [(time, name, x) for time in range(10) for name, x in (("anna", 0.0), ("ben", 5.0))]


def scores(reported):
    return score_tracks(TRUTH, reported, lambda a, b: abs(a - b), gate=0.5)


def test_right_tracks_have_the_best_scores_whatever_their_ids():
    assert scores((time, name.upper(), x + 0.4) for time, name, x in TRUTH) == Scores(1, 1, 0)


def test_no_tracks_score_nothing():
    assert scores([]) == Scores(0, 0, 0)


def test_ids_that_change_hands_are_two_switches_and_wrong_for_the_shorter_part():
    swapped = [(time, name, x if time < 7 else 5 - x) for time, name, x in TRUTH]
    assert scores(swapped) == pytest.approx((0.9, 0.7, 2))


def test_tracks_at_a_time_without_true_objects_are_false():
    assert scores([*TRUTH, (11, "ghost", 0.0)]) == pytest.approx((0.95, 40 / 41, 0))


def test_a_nearer_track_does_not_take_over_while_the_first_is_within_the_gate():
    reported = [(time, name, x + 0.4) for time, name, x in TRUTH]
    assert scores([*reported, (5, "nearer", 0.0)]).switches == 0
