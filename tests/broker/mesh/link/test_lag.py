"""A device that is short of CPU time notices it, and its swarm slows down gently."""

import math
from itertools import combinations

import pytest

from flockmq_broker.mesh.limits import MS, RECONCILE_LAGGING_MS
from flockmq_broker.mesh.link.lag import Lag
from sim.network import Network
from sim.publishing import grouped
from sim.throttled_rovers import ThrottledRovers

OBSTACLE = {"qos": 1, "priority": 1, "lifetime_ms": 5_000}


def lags_after(delays_ms, interval_ms=50):
    lag, now_ms = Lag(), 0
    for delay_ms in delays_ms:
        now_ms += interval_ms + delay_ms
        lag.on_timer(delay_ms * MS, now_ms * MS)
    return lag.lags


def test_only_lasting_delays_are_a_lag():
    assert not lags_after([60_000, 2_000])
    assert not lags_after([100, 0, 0] * 50)
    assert not lags_after([20] * 50)
    assert lags_after([100] * 3)
    assert lags_after([100] * 50 + [0] * 5)
    assert not lags_after([100] * 50 + [0] * 10)


def test_lag_of_a_device_with_few_timers_ends_a_second_after_its_stall():
    assert lags_after([100] * 50 + [0], interval_ms=500)
    assert not lags_after([100] * 50 + [0, 0], interval_ms=500)


def lagging(names, slow):
    """Return a complete graph in which the timers of the `slow` devices are late for good."""
    network = Network(names, combinations(names, 2))
    network.run(4_000)
    for name in slow:
        for _ in range(3):
            network.devices[name].running.lag.on_timer(100 * MS, network.now_ns)
    network.run(1_100)
    return network


def late_links(network):
    return {
        name + peer.name
        for name, device in network.devices.items()
        for peer in device.running.statistics().peers
        if peer.is_late
    }


def test_both_ends_know_that_a_link_is_late_for_as_long_as_it_is():
    network = lagging("abc", slow="a")
    assert late_links(network) == {"ab", "ba", "ac", "ca"}
    network.devices["a"].running.lag.on_timer(0, network.now_ns)
    network.run(1_100)
    assert not late_links(network)


@pytest.mark.parametrize(
    ("slow", "expected"),
    [
        ("", "new move1 other awaited move2 gone again move3 move4"),
        ("a", "new other awaited gone again move4"),
    ],
)
def test_lagging_origin_drops_only_moves_that_a_newer_update_replaces(slow, expected):
    network = lagging("ab", slow)
    mesh = network.devices["a"].running
    reports = "new move1 other awaited move2 gone again move3 move4"
    for report in reports.split():
        topic, is_update = "y" if report == "other" else "x", report not in {"new", "again"}
        network.now_ns += 20 * MS  # a report that is this much younger opens a bundle of its own
        mesh.publish(
            topic,
            report.encode(),
            network.now_ns,
            **grouped(
                may_shed=report not in {"awaited", "gone"},
                published_ns=network.now_ns,
                floods=not is_update,
                is_update=is_update,
                **OBSTACLE,
            ),
        )
    network.turn("a")
    network.run(100)
    assert b" ".join(network.payloads("b")).decode() == expected


def test_small_fleet_that_lags_gets_around_a_silent_link_as_soon_as_ever():
    network = lagging("abc", slow="abc")
    for _ in range(5):
        network.publish("a", "door", b"shut", qos=1)
        network.run(200)
    network.block("a", "b", blocked=True)
    network.publish("a", "door", b"open", qos=1)
    network.run(300)
    assert b"open" in network.payloads("b")


@pytest.mark.slow
def test_late_link_still_repairs_a_lost_value_among_changing_ones():
    network = lagging("ab", slow="a")
    network.loss = 1
    network.publish("a", "door", b"open", retained=True)
    network.loss = 0
    for step in range((RECONCILE_LAGGING_MS + 5_000) // 500):
        network.publish("a", "count", b"%d" % step, qos=1, retained=True)
        network.run(500)
    assert network.retained("b")["door"] == b"open"


def throttle(size, slow, share, seed=1):
    """Return the swarm, and its periods before, during and five seconds after a shortage of CPU time."""
    rovers = ThrottledRovers(size, seed)
    rovers.network.run(4_000)
    before = rovers.measure(2_000)
    rovers.throttle(rovers.names[slow], share)
    onset, short = rovers.measure(4_000), rovers.measure(6_000)
    rovers.release()
    rovers.network.run(5_000)
    after = rovers.measure(2_000)
    rovers.network.run(100)
    assert math.inf not in [ms for each in (onset, short, after) for ms in each.delays_ms.values()]
    return rovers, before, short, after


@pytest.mark.long
@pytest.mark.parametrize(("share", "p99_ms"), [(1 / 2, 1_000), (1 / 3, 1_500)])
def test_nine_slow_rovers_send_less_and_recover_within_five_seconds(share, p99_ms):
    _, before, short, after = throttle(9, slice(None), share)
    assert short.kb_s < 0.7 * before.kb_s
    assert short.p99_ms() < p99_ms
    assert after.kb_s < 1.1 * before.kb_s
    assert after.p99_ms() < 20


@pytest.mark.long
@pytest.mark.parametrize("slow", [slice(1), pytest.param(slice(8, 9), marks=pytest.mark.long)])
def test_one_slow_rover_does_not_delay_the_others(slow):
    for seed in range(1, 6):
        rovers, before, short, _ = throttle(9, slow, 1 / 3, seed)
        assert short.kb_s < before.kb_s
        assert short.p99_ms(among={*rovers.names} - {*rovers.names[slow]}) < 20
        assert short.p99_ms() < 1_000


@pytest.mark.long
def test_rovers_that_do_not_notice_their_lag_fail(monkeypatch):
    monkeypatch.setattr(Lag, "on_timer", lambda *_: None)
    _, before, short, _ = throttle(9, slice(None), 1 / 2)
    assert short.kb_s > 0.7 * before.kb_s
    assert short.p99_ms() > 1_000
