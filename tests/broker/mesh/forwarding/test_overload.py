"""Overload causes little further traffic, and that saving does not delay the repair of a robot's scans and commands."""

from functools import partial
from itertools import pairwise

import pytest

from flockmq_broker.mesh.forwarding import tree
from flockmq_broker.mesh.limits import MS
from sim.overload import Load, LoadedSwarm
from tests.broker.mesh.slow_links import Radio

STARVED = Load(latency_ms=(2, 40), pause_ms=(100, 600))


def total(swarm, counter):
    return sum(
        each.running.statistics().counters.get(counter, 0) for each in swarm.devices.values()
    )


@pytest.mark.long
def test_cpu_starved_rovers_send_less_than_50_percent_more():
    quick, starved = (LoadedSwarm(10, load, 1) for load in (Load(), STARVED))
    quick.run(4_000)
    starved.run(10_000)
    assert starved.measure_kb_s(5_000) < 1.5 * quick.measure_kb_s(2_000)
    # On real processes, each graft costs CPU time and so causes more. Allow two for each rover in each other's tree.
    assert total(starved, "grafts") < 2 * 10 * 9


@pytest.mark.long
def test_waiting_for_queues_saves_starved_rovers_a_quarter_of_their_grafts(monkeypatch):
    """The number of grafts varies twofold with the seed."""

    def grafts(seed):
        swarm = LoadedSwarm(10, STARVED, seed)
        swarm.run(15_000)
        return total(swarm, "grafts")

    seeds = range(1, 9)
    patient = sum(map(grafts, seeds))
    assert patient / len(seeds) < 2 * 10 * 9
    monkeypatch.setattr(tree, "QUEUEING_FACTOR", 0)
    assert patient < 0.75 * sum(map(grafts, seeds))


@pytest.mark.long
def test_slow_rovers_work_off_the_backlog_of_their_start():
    swarm = LoadedSwarm(10, Load(frame_ms=8), 1)
    swarm.run(11_000)
    at_first = total(swarm, "expired")
    assert at_first > 1_000
    swarm.run(3_000)
    assert total(swarm, "expired") - at_first < 30
    swarm.run(4_000)
    quick = LoadedSwarm(10, Load(), 1)
    quick.run(5_000)
    assert swarm.measure_kb_s(4_000) < 1.5 * quick.measure_kb_s(4_000)


def test_only_a_neighbour_that_sends_but_does_not_answer_is_backlogged():
    radio = Radio(ab=100)
    peer, network = radio.mesh("b")._state.peers["a"], radio.network
    for ends in ("ab", "ba"):
        network.block(*ends, blocked=True)
    peer.timeout_ns = radio.mesh("a")._state.peers["b"].timeout_ns = 5_000 * MS
    radio.scan(2.5)
    assert not peer.is_backlogged
    network.block("a", "b", blocked=False)
    radio.scan(0.1)
    assert peer.is_backlogged
    network.block("b", "a", blocked=False)
    radio.scan(0.1)
    assert not peer.is_backlogged


def test_lost_ping_does_not_make_a_quick_link_seem_backlogged():
    radio = Radio(ab=100)
    peer = radio.mesh("b")._state.peers["a"]
    radio.scan(1)
    peer.send_ping(radio.network.now_ns)
    radio.scan(0.2)
    peer.window.on_ping(radio.network.now_ns)  # as if a hub had dropped it
    radio.scan(1.4)
    assert not peer.is_backlogged


def gap_ms(kind, jitter_ms, links="ar rb ad db", silent="{parent}b", before_silence=lambda: None):
    """Return for how long the last device misses the messages of `a` when a slow link before `b` falls silent."""
    radio = Radio(latency_ms=100, jitter_ms=jitter_ms, **dict.fromkeys(links.split(), 100))
    network, reader, trees = radio.network, radio.mesh(links[-1]), radio.mesh("b")._tree
    if kind == "scan":
        radio.mesh("a").sample(kind, 1_500)
    if kind != "reading":
        reader._state.interests.add("a", kind, network.now_ns + 60_000 * MS)

    def send(seconds):
        for step in range(10 * seconds):
            radio.publish(kind, 100, priority=3 if kind == "reading" else 2, lifetime_ms=1_499)
            if step % 5 == 0:
                radio.publish("count", 10, qos=1)
            network.run(100)

    send(5)
    before_silence()
    # The worst case: the tree has just tried another path.
    trees._timely["a"].next_trial_ns = network.now_ns + 10_000 * MS
    parent, _ = trees._paths["a"]
    link = silent.format(parent=parent)
    for ends in (link, link[::-1]):
        network.block(*ends, blocked=True)
    send(6)
    times_ms = [at_ms for at_ms, _ in radio.arrivals[links[-1], kind]] + [network.now_ns / MS]
    return max(later - earlier for earlier, later in pairwise(times_ms))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("kind", "jitter_ms", "gap_max_ms"),
    [
        ("scan", 1, 1_600),
        ("command", 1, 1_600),
        ("reading", 1, 2_500),
        ("scan", 150, 2_500),
        ("command", 150, 2_500),
    ],
)
def test_waiting_for_queues_delays_no_subscriber_and_no_link_without_a_queue(
    kind, jitter_ms, gap_max_ms, monkeypatch
):
    patient_ms = gap_ms(kind, jitter_ms)
    monkeypatch.setattr(tree, "QUEUEING_FACTOR", 0)
    assert gap_ms(kind, jitter_ms) == patient_ms < gap_max_ms


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", ["scan", "command"])
@pytest.mark.parametrize(
    ("links", "silent"),
    [
        pytest.param("ab ad db bz", "{parent}b", id="between origin and relay"),
        pytest.param("ar rb ad db bz", "{parent}b", id="between two relays"),
        pytest.param("ar rb ad db bz", "a{parent}", id="before two relays"),
    ],
)
def test_waiting_for_queues_delays_no_robot_behind_a_relay(kind, links, silent, monkeypatch):
    patient_ms = gap_ms(kind, 150, links, silent)
    stop_waiting = partial(monkeypatch.setattr, tree, "QUEUEING_FACTOR", 0)
    assert patient_ms <= gap_ms(kind, 150, links, silent, stop_waiting) < 5_000
