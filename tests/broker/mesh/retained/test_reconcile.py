"""Reconciliation of retained maps on virtual time: maps become equal at a limited cost."""

from collections import Counter

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from sim.network import WALL_MS, Network

NOW = WALL_MS << LOGICAL_BITS


def value(number, payload=b"12.5", *, clock=0, origin="a"):
    return RetainedEntry(0, NOW + clock + number, origin, payload, 1)


def store_entries(network, name, entries):
    """Restart a device with additional retained entries on its disk, which are in no log."""
    network.kill(name)
    network.devices[name].disk._content.retained.update(entries)
    network.restart(name)


def counters(network, name):
    return Counter(network.devices[name].mesh.statistics().counters)


def maps(network):
    return [dict(device.mesh.retained.items()) for device in network.devices.values()]


def separated(count, edges=(("a", "b"),), names="ab"):
    """Return a network whose devices have the same `count` values, and whose links are cut."""
    network = Network(names, edges)
    network.run(4_000)
    network.partition(network.edges)
    for name in names:
        store_entries(network, name, {f"site/values/{n}": value(n) for n in range(count)})
    network.run(10)
    return network


@pytest.mark.slow
def test_ten_differences_in_ten_thousand_values_cost_at_most_20_kb():
    network = separated(10_000)
    changed = {f"site/values/{n}": value(n, b"13.5", clock=1 << 20) for n in range(0, 10_000, 2000)}
    store_entries(network, "a", changed)
    store_entries(network, "b", {f"site/new/{n}": value(n, origin="b") for n in range(5)})
    network.frame_bytes = 0
    network.heal()
    network.run(1_000)
    one, other = maps(network)
    assert one == other
    assert len(one) == 10_005
    assert one["site/values/2000"].payload == b"13.5"
    assert network.frame_bytes <= 20_000
    assert counters(network, "a")["reconciliations"] == 1
    assert counters(network, "b")["reconciliations"] == 0


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("different", [1, 30, 300, 3000])
def test_bytes_are_proportional_to_the_difference(different):
    network = separated(3_000)
    store_entries(
        network, "b", {f"site/values/{n}": value(n, clock=1 << 20) for n in range(different)}
    )
    network.frame_bytes = 0
    network.heal()
    network.run(1_000)
    one, other = maps(network)
    assert one == other
    assert network.frame_bytes <= 3_000 + 500 * different


@pytest.mark.slow
def test_equal_maps_start_no_reconciliation():
    network = separated(2_000)
    network.frame_bytes = 0
    network.heal()
    network.run(1_000)
    assert counters(network, "a")["reconciliations"] == 0
    assert network.frame_bytes <= 2_000


def test_values_that_no_log_holds_cross_six_devices_within_a_second():
    network = separated(50, [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("e", "f")], "abcdef")
    network.publish("a", "site/fresh", b"1", qos=0, retained=True)
    network.publish("f", "site/values/7", b"", qos=0, retained=True)
    network.heal()
    network.run(1_000)
    assert all(held == maps(network)[0] for held in maps(network))
    assert network.retained("f")["site/fresh"] == b"1"
    assert "site/values/7" not in network.retained("a")


@pytest.mark.slow
def test_differences_that_logs_can_supply_start_no_reconciliation():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    network.partition([("a", "b")])
    for number in range(200):
        network.publish("a", f"r/{number}", b"v", qos=1, retained=True)
        network.publish("b", f"r/{number}", b"", qos=1, retained=True)
    network.heal()
    network.run(3_000)
    assert counters(network, "a")["reconciliations"] == 0
    assert maps(network)[0] == maps(network)[1]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("cut_after_ms", [0, 3, 6, 9, 12, 1_000])
def test_maps_agree_if_both_start_while_values_change_and_the_link_fails(cut_after_ms):
    network = separated(2_000)
    store_entries(
        network, "a", {f"site/values/{n}": value(n, clock=1 << 20) for n in range(0, 100, 2)}
    )
    store_entries(
        network, "b", {f"site/values/{n}": value(n, clock=1 << 20) for n in range(1, 100, 2)}
    )
    network.heal()
    network.run(20)
    for name, other in ("ab", "ba"):
        network.devices[name].mesh._state.peers[other].exchange.ranges_due[0, 0] = None
        network.turn(name)
    for step in range(5):
        network.publish("a", f"site/values/{step}", b"now", qos=0, retained=True)
        network.publish("b", f"site/values/{step + 100}", b"", qos=0, retained=True)
        network.run(2)
    network.run(cut_after_ms)
    network.partition([("a", "b")])
    network.heal()
    network.run(1_000)
    one, other = maps(network)
    assert one == other
    assert [one[f"site/values/{n}"].clock - NOW - n for n in (50, 51)] == [1 << 20] * 2
    assert network.retained("b")["site/values/3"] == b"now"
    assert "site/values/103" not in network.retained("a")


@pytest.mark.slow
def test_newcomer_receives_the_whole_map_at_once():
    network = Network("ab", [("a", "b")])
    network.partition([("a", "b")])
    network.run(4_000)
    store_entries(network, "a", {f"r/{n}": value(n) for n in range(2_000)})
    network.kill("b", disk_lost=True)
    network.restart("b")
    network.heal()
    network.run(300)
    assert maps(network)[0] == maps(network)[1]


def test_two_full_maps_become_equal_and_then_idle(monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.mesh.retained_map.retained_map.RETAINED_MERGED_TOPICS_MAX", 200
    )
    network = separated(0)
    store_entries(network, "a", {f"a/{n}": value(n * 2) for n in range(200)})
    store_entries(network, "b", {f"b/{n}": value(n * 2 + 1, origin="b") for n in range(200)})
    network.heal()
    network.run(20_000)
    one, other = maps(network)
    assert one == other
    newest = {f"{side}/{n}" for side in "ab" for n in range(100, 200)}
    assert set(one) == newest
    before = network.frame_bytes
    reconciliations = counters(network, "a")["reconciliations"]
    network.run(20_000)
    assert counters(network, "a")["reconciliations"] == reconciliations
    assert network.frame_bytes - before < 10_000


@pytest.mark.slow
def test_maps_that_cannot_agree_cause_little_traffic(monkeypatch):
    network = separated(100)
    store_entries(network, "a", {"odd": value(1)})
    merge = type(network.devices["b"].mesh.retained).merge

    def merge_except_odd(self, topic, entry):
        return topic != "odd" and merge(self, topic, entry)

    network.heal()
    monkeypatch.setattr(
        "flockmq_broker.mesh.retained_map.retained_map.RetainedMap.merge", merge_except_odd
    )
    network.run(60_000)
    reconciliations = counters(network, "a")["reconciliations"]
    before = network.frame_bytes
    network.run(64_000)
    assert counters(network, "a")["reconciliations"] - reconciliations <= 5
    assert network.frame_bytes - before < 64 * 2 * 200


@pytest.mark.long
def test_constantly_changing_values_start_few_reconciliations():
    network = Network("abcdef", [*zip("abcde", "bcdef", strict=True), ("a", "f"), ("b", "e")])
    network.run(4_000)
    for step in range(1_500):
        name = "abcdef"[step % 6]
        network.publish(name, f"link/{name}/{step % 5}", b"%d" % step, qos=step % 2, retained=True)
        network.run(20)
    reconciliations = sum(counters(network, name)["reconciliations"] for name in "abcdef")
    assert reconciliations <= 7 * 4
    network.run(1_000)
    assert all(held == maps(network)[0] for held in maps(network))
