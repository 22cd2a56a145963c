"""`rovers`: its workload and arithmetic, and very small runs."""

import math
from collections import Counter
from itertools import takewhile

import pytest

from bench.benchmarks import rovers
from bench.common.processes import BenchFailed
from bench.common.targets import TARGETS
from bench.rovers.delays import Sighting, delays_ms
from bench.rovers.traffic import Transfer, in_sequence, limit, totals, with_acks
from bench.rovers.workload import publishes


def test_agent_publishes_at_the_stated_rates():
    played = list(takewhile(lambda each: each.at_s < 10, publishes(3)))
    kinds = Counter("new" if each.is_new_obstacle else each.topic.split("/")[2] for each in played)
    assert kinds == {"agent": 10, "swarm": 50, "obstacle": 100, "new": 5, "count": 10, "set": 2}


def test_later_report_stands_in_for_a_lost_one_but_not_for_another_obstacle():
    sent = [Sighting(1, "a", "o0", 1), Sighting(2, "a", "o0", 2), Sighting(2, "a", "n5", 0)]
    assert delays_ms(sent, [Sighting(2.5, "a", "o0", 2)]) == [1_500, 500, math.inf]


def test_packet_between_rovers_crosses_the_air_twice_and_is_acknowledged():
    between, to_cable = (totals([Transfer(0, 0, end, 100)], 1) for end in (1, None))
    assert between["airtime"] == 2 * to_cable["airtime"]
    assert with_acks([Transfer(0, 0, 1, 100), Transfer(0.01, 0, 1, 100)])[-1][1:] == (1, 0, 52)


@pytest.mark.parametrize(
    ("segments", "acks"),
    [
        ({0: 0, 100: 1}, {0: 1, 100: 0}),
        ({0: 0, 10: 1, 100: 0, 200: 0}, {0: 1, 10: 0, 140: 1, 200: 1}),
        ({0: 0, 10: 1, 100: 0, 110: 1}, {0: 1, 10: 0, 110: 0}),
        ({0: 0, 10: 1, 100: 0, 110: 0}, {0: 1, 10: 0, 112: 1}),
    ],
    ids=["quiet", "waits in vain", "data goes back", "second segment"],
)
def test_acknowledgement_is_delayed_only_after_a_prompt_reply(segments, acks):
    """Both arguments map a time in ms to the sender."""
    found = with_acks([Transfer(ms / 1e3, by, 1 - by, 100) for ms, by in segments.items()])
    assert {round(each.at_s * 1e3): each.sender for each in found if each.size == 52} == acks


def test_rover_writes_to_one_neighbour_after_the_other():
    sent = [Transfer(0, 0, 1, 100), Transfer(0, 0, 2, 100), Transfer(0, 1, 2, 100)]
    assert [each.at_s > 0 for each in in_sequence(sent)] == [False, True, False]


@pytest.mark.slow
def test_limit_grows_with_the_square_of_the_swarm():
    assert limit(10)["packets_s"] / limit(5)["packets_s"] == pytest.approx(90 / 20, rel=0.1)


def test_each_target_has_a_row():
    assert rovers.RATIOS.keys() == TARGETS["rovers"].keys()
    assert {row for row, _ in rovers.RATIOS.values()} <= set(rovers.ROWS)


@pytest.mark.parametrize("row", ["flockmq-2", "zenoh-5-relays", "nats-5", "virtual"])
async def test_unknown_row_is_refused(row):
    with pytest.raises(BenchFailed, match="there is no row"):
        await rovers.run(only=[row])


@pytest.mark.slow
async def test_virtual_swarm_knows_all_obstacles_and_sends_more_than_the_limit():
    found = await rovers.run(quick=True)
    assert found.problems == []
    assert found.systems["virtual-3"]["links"] == 3
    assert found.systems["virtual-3"]["packets_s"] > found.systems["limit-3"]["packets_s"]


@pytest.mark.long
@pytest.mark.parametrize("row", ["flockmq-3", "mosquitto-3", "zenoh-3"])
async def test_real_swarm_gets_every_obstacle(row):
    found = await rovers.run(quick=True, only=[row])
    if isinstance(reason := found.systems[row]["packets_s"], str):
        pytest.skip(reason)
    assert found.problems == []
