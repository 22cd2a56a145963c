"""`rovers`: its workload and arithmetic, and very small runs."""

import asyncio
import math
from collections import Counter
from itertools import combinations, islice, pairwise, takewhile

import pytest

from bench.benchmarks import rovers
from bench.common.processes import BenchFailed
from bench.common.targets import TARGETS
from bench.rovers.delays import Sighting, delays_ms
from bench.rovers.fades import fading
from bench.rovers.traffic import Transfer, in_sequence, limit, totals, with_acks
from bench.rovers.workload import MOVING, publishes


def test_agent_publishes_at_the_stated_rates():
    played = list(takewhile(lambda each: each.at_s < 100, publishes(3)))
    kinds = Counter("new" if each.is_new_obstacle else each.topic.split("/")[2] for each in played)
    rates = {"agent": 1, "swarm": 5, "obstacle": 10, "new": 0.5, "count": 1, "set": 0.2}
    assert {kind: count / 100 for kind, count in kinds.items()} == pytest.approx(rates, rel=0.02)


def moves_s(rover):
    return list(islice((each.at_s for each in publishes(rover) if each.obstacle == MOVING), 40))


def test_no_two_rovers_stay_in_step():
    for one, other in combinations(map(moves_s, range(5)), 2):
        assert sum(any(abs(a - b) < 0.01 for b in other) for a in one) < len(one) / 4


def test_new_phases_are_repeatable_and_cause_no_pause():
    assert moves_s(1) == moves_s(1)
    assert all(0.37 < later - earlier < 0.63 for earlier, later in pairwise(moves_s(1)))


@pytest.mark.virtual_time
async def test_each_radio_fades_once_a_second_at_the_same_points_of_the_workload():
    now_s = asyncio.get_running_loop().time

    async def fades_from(second):
        began_s, fades = now_s(), []
        await asyncio.sleep(second)
        with fading(3, began_s, lambda rover: fades.append((rover, now_s() - began_s))):
            await asyncio.sleep(4 - second)
        await asyncio.sleep(2)
        return fades

    whole, late = await fades_from(0), await fades_from(3)
    assert Counter(rover for rover, _ in whole) == {0: 4, 1: 4, 2: 4}
    assert len(late) == 3
    assert dict(late) == pytest.approx(dict(whole[-3:]), abs=0.002)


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


@pytest.mark.parametrize(
    "row", ["flockmq-2", "zenoh-5-relays", "nats-5", "virtual", "bridged-5", "virtual-5-split"]
)
async def test_unknown_row_is_refused(row):
    with pytest.raises(BenchFailed, match="there is no row"):
        await rovers.run(only=[row])


@pytest.mark.long
async def test_virtual_swarm_knows_all_obstacles_and_sends_more_than_the_limit():
    found = await rovers.run(quick=True)
    assert found.problems == []
    assert found.systems["virtual-3"]["links"] == 3
    assert found.systems["virtual-3"]["fades_moved_p99_ms"] > 10, "no other path helps in a fade"
    assert found.systems["virtual-3"]["packets_s"] > found.systems["limit-3"]["packets_s"]


@pytest.mark.long
@pytest.mark.parametrize("row", ["flockmq-3", "mosquitto-3", "zenoh-3"])
async def test_real_swarm_gets_every_obstacle(row):
    found = await rovers.run(quick=True, only=[row])
    if isinstance(reason := found.systems[row]["packets_s"], str):
        pytest.skip(reason)
    assert found.problems == []
