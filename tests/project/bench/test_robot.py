"""The benchmark of a robot with the recommended file."""

import pytest

from bench.benchmarks import robot

MS = 1_000_000


def test_latency_ends_with_the_first_speed_that_is_clearly_lower():
    commands = [(0, 1.0), (12 * MS, 0.99), (17 * MS, 0.9), (400 * MS, 0.5)]
    assert robot._latency_ms(10 * MS, commands, 0.03) == 7
    assert robot._latency_ms(20 * MS, commands, 0.03) is None


@pytest.mark.long
async def test_people_slow_the_robot_down():
    result = await robot.run(quick=True)
    assert 0 < result.ratios["p50_ms"] <= result.ratios["p99_ms"]
