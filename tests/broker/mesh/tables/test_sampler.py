"""Which messages of a sampled topic go to all devices."""

from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.tables.sampler import TOPICS_MAX, Sampler


def samples(sampler, times_ms, topic="t", lifetime_ms=2_500, properties=b""):
    """Publish at these times, and return those at which the message was a sample."""
    message = SimpleNamespace(topic=topic, lifetime_ms=lifetime_ms, properties=properties)
    return [each for each in times_ms if not sampler.may_skip(6, message, each * MS)]


def sampling(interval_ms=1_000):
    sampler = Sampler()
    sampler.set_interval("t", interval_ms)
    return sampler


@pytest.mark.parametrize(
    ("interval_ms", "times_ms", "lifetime_ms", "expected"),
    [
        (1_000, range(0, 2_000, 90), 2_500, [0, 810, 1_620]),
        (0, range(0, 300, 100), 2_500, [0, 100, 200]),
        (9_000, [0, 740, 1_500], 2_500, [0, 1_500]),
        (9_000, [0, 190, 400], 400, [0, 400]),
    ],
    ids=["interval", "no interval", "pause", "half the lifetime"],
)
def test_message_is_a_sample_if_one_is_due_or_the_topic_has_paused(
    interval_ms, times_ms, lifetime_ms, expected
):
    assert samples(sampling(interval_ms), times_ms, lifetime_ms=lifetime_ms) == expected


@pytest.mark.parametrize(("times_ms", "due_ms"), [([0, 100], 850), ([0, 400, 700], 1_000)])
def test_last_skipped_message_is_repeated_once_after_a_pause_or_the_interval(times_ms, due_ms):
    sampler = sampling()
    samples(sampler, times_ms)
    assert (sampler.next_ns(), sampler.take_due(due_ms * MS - 1)) == (due_ms * MS, [])
    assert [each.published_ns for each in sampler.take_due(due_ms * MS)] == [times_ms[-1] * MS]
    assert sampler.next_ns() is None


@pytest.mark.parametrize(("interval_ms", "expected"), [(900, [200]), (1_100, [])])
def test_shorter_interval_makes_the_next_message_a_sample(interval_ms, expected):
    sampler = sampling()
    samples(sampler, [0, 100])
    sampler.set_interval("t", interval_ms)
    assert samples(sampler, [200, 300]) == expected


@pytest.mark.parametrize(
    ("interval_ms", "lane", "at_ms", "joins"),
    [
        (2_000, 6, 1_199, False),
        (2_000, 6, 1_200, True),
        (2_000, 4, 1_200, False),
        (1_000, 6, 499, False),
    ],
)
def test_sample_that_is_due_soon_joins_a_frame_of_its_lane(interval_ms, lane, at_ms, joins):
    sampler = sampling(interval_ms)
    samples(sampler, range(0, at_ms, 100))
    sampler.hurry_along(lane, at_ms * MS)
    assert bool(sampler.take_due(at_ms * MS)) == joins


def test_pose_twice_a_second_is_sampled_but_such_a_command_is_not():
    times_ms = [*range(0, 2_500, 505)]
    assert samples(sampling(2_000), times_ms) == [0, 2_020]
    assert samples(sampling(2_000), times_ms, properties=b"lease") == times_ms


def test_topics_beyond_the_limit_are_sent_in_full():
    sampler = sampling(0)
    for number in range(TOPICS_MAX + 1):
        sampler.set_interval(str(number), 1_000)
    counts = [len(samples(sampler, [0, 100], str(each))) for each in range(TOPICS_MAX + 1)]
    assert counts == [1] * TOPICS_MAX + [2]
