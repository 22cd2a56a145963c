"""The choice of a device: expected time, queues, penalties, and devices that fail or answer wrongly."""

import heapq
from collections import Counter
from random import Random

import msgspec
import pytest

from flockmq.features.offloading.limits import BAN_FIRST_S, SUSPECT_FIRST_S
from flockmq.features.offloading.scheduling.latency_estimate import LatencyEstimate
from flockmq.features.offloading.scheduling.worker_selection import (
    RemoteWorkerSelector,
    SelectionPenalties,
)
from flockmq_agent.contract.limits import SERVED_MAX
from flockmq_agent.contract.messages import Offer, Resources

ID = "5" * 64
NO_PENALTIES = SelectionPenalties(0.0, 0.0)


def resources(ms, *, waiting=0, temperature_c=None, battery_percent=None):
    offer = Offer(ID, "detector", "1", ms, waiting)
    return Resources(
        cpu_percent=0.0,
        rss_mb=0.0,
        loop_lag_ms=0.0,
        temperature_c=temperature_c,
        at_ms=0,
        battery_percent=battery_percent,
        serves=(offer,),
    )


def ranked(helpers, now_s=0.0, wanted=ID, **options):
    return [each.device for each in helpers.ranked(wanted, 0, now_s, round_trips_ms={}, **options)]


def test_soonest_answer_comes_first_by_id_and_by_name():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update(
        [("slow", resources(30)), ("quick", resources(10)), ("busy", resources(10, waiting=4))]
    )
    assert ranked(helpers) == ranked(helpers, wanted="detector") == ["quick", "slow", "busy"]
    assert ranked(helpers, without=["quick"]) == ["slow", "busy"]
    assert ranked(helpers, wanted="other") == []
    far = helpers.ranked(ID, 0, 0.0, round_trips_ms={"quick": 100.0})
    assert far[-1].device == "quick"


@pytest.mark.parametrize(
    ("against", "penalties"),
    [
        ({"battery_percent": 10}, SelectionPenalties(50, 0)),
        ({"temperature_c": 82}, SelectionPenalties(0, 50)),
    ],
)
def test_low_battery_and_heat_count_against_a_device(against, penalties):
    for chosen, order in ((penalties, ["other", "tired"]), (NO_PENALTIES, ["tired", "other"])):
        helpers = RemoteWorkerSelector(chosen)
        helpers.update([("tired", resources(10, **against)), ("other", resources(20))])
        assert ranked(helpers) == order


def test_failed_device_is_left_alone_for_longer_each_time_and_returns():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update([("a", resources(10)), ("b", resources(20))])
    now_s = 0.0
    for times in (1, 2, 4):
        helpers.on_failure("a", "no answer", now_s)
        helpers.on_failure("a", "no answer", now_s)  # a request that was on its way as well
        assert ranked(helpers, now_s + times * BAN_FIRST_S - 0.1) == ["b"]
        now_s += times * BAN_FIRST_S + 0.1
        assert ranked(helpers, now_s) == ["a", "b"]
    helpers.on_answer("a", "detector", 1.0, 0, now_s)
    helpers.on_failure("a", "no answer", now_s)
    assert ranked(helpers, now_s + BAN_FIRST_S + 0.1) == ["a", "b"]


def test_time_of_a_device_is_known_from_its_offer_or_from_an_answer():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update([("a", resources(10)), ("b", resources(0)), ("c", resources(0))])
    helpers.on_answer("b", "detector", 1.0, 0, 0.0)
    found = helpers.ranked(ID, 0, 0.0, round_trips_ms={})
    assert {each.device: each.is_timed for each in found} == {"a": True, "b": True, "c": False}


def test_device_with_a_wrong_answer_is_left_alone_for_longer():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update([("a", resources(10)), ("b", resources(20))])
    helpers.on_wrong_answer("a", 0.0)
    assert ranked(helpers, SUSPECT_FIRST_S - 1) == ["b"]
    assert helpers.report(1.0)["a"].reason
    assert ranked(helpers, SUSPECT_FIRST_S + 1) == ["a", "b"]


@pytest.mark.parametrize("overhead_ms", [1.0, 5.0])
def test_load_follows_the_speed_of_the_devices(overhead_ms):
    """Five callers without pause, and two helpers of speeds 1 and 3."""
    times_ms = {"slow": 30.0, "quick": 10.0}
    callers = [RemoteWorkerSelector(NO_PENALTIES) for _ in range(5)]
    for caller in callers:
        caller.update([(device, resources(ms)) for device, ms in times_ms.items()])
    free_ms, queued = dict.fromkeys(times_ms, 0.0), {device: [] for device in times_ms}
    done, served = [(Random(1).random(), number, None, 0) for number in range(5)], Counter()
    heapq.heapify(done)
    now_ms = 0.0
    while now_ms < 20_000:
        now_ms, number, device, waiting = heapq.heappop(done)
        caller = callers[number]
        if device is not None:
            caller.on_answer(device, "detector", overhead_ms, waiting, now_ms / 1000)
            served[device] += 1
        found = caller.ranked(ID, 0, now_ms / 1000, round_trips_ms={})
        device = caller.choose(found).device
        caller.on_request_sent(device)
        queue = queued[device]
        queue[:] = [end_ms for end_ms in queue if end_ms > now_ms]
        free_ms[device] = max(free_ms[device], now_ms) + times_ms[device]
        queue.append(free_ms[device])
        heapq.heappush(done, (free_ms[device] + overhead_ms, number, device, len(queue) - 1))
    assert served["quick"] / served["slow"] == pytest.approx(3, rel=0.2)


def test_device_that_offers_a_model_twice_counts_once():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    offers = tuple(Offer(ID, name, "1", 10.0, 0) for name in ("detector", "other"))
    helpers.update([("a", msgspec.structs.replace(resources(10), serves=offers))])
    assert ranked(helpers) == ["a"]


def test_device_that_renames_its_offers_takes_a_limited_amount_of_memory():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    for number in range(1_000):
        helpers.on_answer("a", f"model-{number}", 1.0, 0, 0.0)
    assert len(helpers.report(0.0)["a"].overhead_ms) == SERVED_MAX


def test_device_that_answered_slowly_for_a_while_is_tried_again():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update([("a", resources(10)), ("b", resources(20))])
    helpers.on_answer("a", "detector", 1.0, 0, 0.0)
    for _ in range(20):
        helpers.on_answer("a", "detector", 500.0, 0, 1.0)
    assert ranked(helpers, 30.0) == ["b", "a"]
    assert ranked(helpers, 90.0) == ["a", "b"]


def test_device_whose_answers_were_all_slow_is_tried_again_ever_less_often():
    helpers = RemoteWorkerSelector(NO_PENALTIES)
    helpers.update([("a", resources(10)), ("b", resources(20))])
    now_s, tried_s = 0.0, []
    while now_s < 10_000:
        if ranked(helpers, now_s)[0] == "a":
            helpers.on_answer("a", "detector", 500.0, 0, now_s)
            tried_s.append(now_s)
        now_s += 1
    assert 5 < len(tried_s) < 12
    assert tried_s[1] < 90


def test_time_of_the_own_model_is_never_unknown_again():
    """Else a slow device would answer alone, and too late."""
    usual = LatencyEstimate()
    usual.add(3_000.0, 0.0)
    assert usual.ms(1e6) == 3_000.0
