"""Which ways of moving count as progress towards a target at the origin."""

import math
from itertools import pairwise
from random import Random

import pytest

from flockmq_agent.sensors.floor.claim_progress import Progress


def first_lapse_s(path, seconds, noise_m=0.0, step_s=0.1, seed=0):
    progress, random = Progress(), Random(seed)
    for step in range(round(seconds / step_s)):
        x, y, heading = path(clock_s := step * step_s)
        pose = random.gauss(x, noise_m), random.gauss(y, noise_m), random.gauss(heading, noise_m)
        progress.add(pose, (0, 0), 1.0, step_s, clock_s)
        if progress.is_paused(clock_s):
            return clock_s
    return None


def along(speed_mps, *corners):
    """Return a path through some corners that stays at the last."""

    def path(seconds):
        left_m = speed_mps * seconds
        for start, end in pairwise(corners):
            if left_m <= abs(end - start):
                place = start + (end - start) * left_m / abs(end - start)
                return place.real, place.imag, math.atan2((end - start).imag, (end - start).real)
            left_m -= abs(end - start)
        return corners[-1].real, corners[-1].imag, 0

    return path


def circle(speed_mps, radius_m):
    def path(seconds):
        angle = seconds * speed_mps / radius_m
        return radius_m * math.cos(angle), radius_m * math.sin(angle), angle + math.pi / 2

    return path


PROGRESS = {
    "crawls": along(0.012, 5, 0),
    "drives round a long shelf": along(0.5, 2, 2 + 20j, -2 + 20j, -2, 0),
    "crawls round a rock": along(0.03, 2, 3, 3 + 3j, 3j, 0),
    "backs out of a dead end": along(0.3, 8, 2, 8, 8 + 3j, 0),
    "turns slowly, then drives": lambda s: (max(4 - max(s - 60, 0), 0), 0, min(s, 60) * 0.05),
    "spins, then drives": lambda s: (max(4 - max(s - 24, 0), 0), 0, min(s, 24) * 2),
    "lets others pass": lambda s: (max(20 - s // 22 * 2, 0), 0, 0),
    "works at its target": lambda _: (0.7, 0, 0),
    "works, and backs off now and then": lambda s: (1.5 if s % 100 > 85 else 0.5, 0, 0),
}
NONE = {
    "is stuck": (lambda _: (1.3, 0, 0), 32),
    "has glitches": (lambda s: (0 if round(s * 10) % 30 == 7 else 3, 0, 0), 32),
    "rocks": (lambda s: (3 + 0.3 * math.sin(s), 0, 0.2 * math.sin(2 * s)), 60),
    "spins": (lambda s: (3, 0, s), 70),
    "circles": (circle(0.5, 1.5), 90),
    "drives away": (along(0.5, 3, 500), 150),
}


@pytest.mark.slow_cases
@pytest.mark.parametrize(("noise_m", "step_s"), [(0.03, 1), (0, 0.1), (0.1, 0.1)])
@pytest.mark.parametrize("robot", PROGRESS)
def test_claim_lasts(robot, noise_m, step_s):
    assert first_lapse_s(PROGRESS[robot], 400, noise_m, step_s) is None


@pytest.mark.parametrize(("noise_m", "step_s"), [(0, 0.1), (0.1, 0.1)])
@pytest.mark.parametrize("robot", NONE)
def test_claim_lapses(robot, noise_m, step_s):
    path, within_s = NONE[robot]
    assert first_lapse_s(path, within_s, noise_m, step_s) >= 25


def test_claim_of_a_stuck_robot_with_few_and_noisy_poses_lapses():
    lapses_s = [first_lapse_s(lambda _: (3, 0, 0), 150, 0.1, 1, seed) for seed in range(20)]
    assert None not in lapses_s


def test_robot_that_never_finishes_its_work_gives_up_after_a_quarter_of_an_hour():
    assert 900 <= first_lapse_s(lambda _: (0.5, 0, 0), 1000, step_s=1) <= 910
