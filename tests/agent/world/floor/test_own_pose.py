"""A robot's pose between and after the poses that it gives."""

import math

import pytest

from flockmq_agent.world.floor.own_pose import OwnPose

MS = 1_000_000


def history(samples):
    """Return the history of poses, each with its time in milliseconds."""
    (first_ms, first), *rest = samples
    own = OwnPose("map", first_ms * MS, first)
    for at_ms, pose in rest:
        own = own.followed_by(at_ms * MS, pose)
    return own


def on_circle(at_ms):
    angle = at_ms / 1_000
    return math.sin(angle), -math.cos(angle), math.remainder(angle, math.tau)


def ahead(at_ms):
    return at_ms / 1_000, 0, 0


@pytest.mark.parametrize("period_ms", [2, 100, 1_000])
def test_steady_turn_is_continued_for_a_second_and_a_half(period_ms):
    own = history([(at_ms, on_circle(at_ms)) for at_ms in range(0, 10_001, period_ms)])
    assert own.at(10_900 * MS) == pytest.approx(on_circle(10_900))
    assert own.at(99_000 * MS) == pytest.approx(on_circle(11_500))
    assert own.at(7_000 * MS) == pytest.approx(on_circle(7_000), abs=1e-3)
    assert own.motion.velocity_mps == pytest.approx((1, 0))
    assert len(own.earlier) <= 251


def test_single_pose_holds_at_all_times():
    own = OwnPose("map", 5 * MS, (1, 2, 3))
    assert own.at(0) == own.at(900 * MS) == (1, 2, 3)


@pytest.mark.parametrize("period_ms", [20, 100, 1_000])
def test_jump_of_the_localisation_is_not_continued(period_ms):
    own = history([(at_ms, ahead(at_ms)) for at_ms in range(0, 3_000, period_ms)])
    for at_ms in range(3_000, 6_000, period_ms):
        own = own.followed_by(at_ms * MS, (at_ms / 1_000, 2, 0))
        assert own.motion.velocity_mps == pytest.approx((1, 0))


def test_jump_of_the_heading_is_not_continued():
    own = history([(at_ms, (0, 0, at_ms // 1_000)) for at_ms in range(0, 1_001, 100)])
    assert own.at(1_500 * MS) == (0, 0, 1)


def test_burst_after_a_stall_gives_the_true_speed():
    arrivals = [*range(0, 1_000, 100), *range(1_497, 1_503), 1_600, 1_700, 1_800, 1_900]
    samples = [(at_ms, ahead(100 * n)) for n, at_ms in enumerate(arrivals)]
    for count in range(16, 21):
        assert history(samples[:count]).motion.velocity_mps == pytest.approx((1, 0), abs=0.4)


def test_motion_is_not_measured_across_an_outage():
    assert history([(0, ahead(0)), (2_000, ahead(2_000))]).motion.velocity_mps == (0, 0)
