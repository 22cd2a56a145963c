"""Devices that are away for longer than tombstones are kept restore no deleted value and delete no valid one.

Wall clocks jump by eleven days, since simulating that time would take too long.
"""

from collections import Counter
from random import Random

import pytest

from flockmq_broker.mesh.clock import LOGICAL_BITS, wall_ms_of
from flockmq_broker.mesh.limits import MS, TOMBSTONE_MS
from flockmq_broker.mesh.retained.horizon import TombstoneHorizon, horizon_of
from flockmq_broker.mesh.state_machine import Mesh
from sim.network import Network
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet

DAY_MS = 24 * 3600 * 1000
LINE = [("a", "b"), ("b", "c"), ("c", "d")]


def fleet(names="abcd", edges=None):
    """Return a network of devices that have been running for a long time, so that none is stale."""
    network = Network(names, edges or [*LINE, ("a", "d")])
    network.run(3_500)
    for name in names:
        make_fresh(network, name)
    network.run(3_000)
    assert not any(is_stale(network, name) for name in names)
    return network


def make_fresh(network, name):
    """Let a device store a value and restart with it."""
    network.publish(name, f"boot/{name}", b"1", qos=1, retained=True)
    network.run(50)
    network.kill(name)
    network.devices[name].disk.settle()
    network.restart(name)
    network.run(1_500)


def is_stale(network, name):
    return network.devices[name].mesh._state.horizon.stale


def advance_days(network, days=11):
    """Set all wall clocks forward."""
    for name, device in network.devices.items():
        network.set_wall_clock(
            name, skew_ms=device.wall_skew_ms + days * DAY_MS, synchronised=device.synchronised
        )
    network.run(3_000)


def counters(network, name):
    return Counter(network.devices[name].mesh.statistics().counters)


def values(network, prefix="x"):
    """Return the values with a topic prefix on each running device."""
    return {
        name: {t: p for t, p in network.retained(name).items() if t.startswith(prefix)}
        for name, device in network.devices.items()
        if device.mesh
    }


def assert_values_everywhere(network, expected):
    """Check the values below x on all running devices, and that their maps are equal."""
    assert values(network) == dict.fromkeys(values(network), expected)
    held = [dict(d.mesh.retained.items()) for d in network.devices.values() if d.mesh]
    assert all(each == held[0] for each in held)


@pytest.mark.parametrize(("writer", "deleter"), [("a", "b"), ("c", "c"), ("d", "b"), ("d", "a")])
def test_device_away_too_long_restores_no_deleted_value(writer, deleter):
    network = fleet()
    network.publish(writer, "x", b"old", qos=1, retained=True)
    network.publish(writer, "x/kept", b"kept", qos=1, retained=True)
    network.run(500)
    network.kill("d")
    network.publish(deleter, "x", b"", qos=1, retained=True)
    network.run(500)
    advance_days(network)
    assert network.devices["b"].mesh.retained.get("x") is None
    network.restart("d")
    network.run(3_000)
    assert_values_everywhere(network, {"x/kept": b"kept"})
    assert counters(network, "d")["retained_dropped"] == 1
    assert "x" not in network.devices["d"].disk._content.retained
    assert [p for _, _, t, p, _ in network.devices["d"].received if t == "x"][-1] == b""
    assert not is_stale(network, "d")
    for name in "abc":
        assert counters(network, name)["retained_asserted"] == 0
        after = network.devices[name].received[-1][1]
        assert not [
            row for row in network.devices[name].received if row[1] > after and row[2] == "x"
        ]


def test_value_published_just_before_a_long_absence_does_not_undo_a_deletion():
    network = fleet()
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.run(500)
    network.partition([("c", "d"), ("a", "d")])
    network.publish("d", "x", b"2", qos=1, retained=True)
    network.kill("d")
    network.publish("a", "x", b"", qos=1, retained=True)
    advance_days(network)
    network.restart("d")
    network.heal()
    network.run(3_000)
    assert_values_everywhere(network, {})


def test_values_of_running_origins_survive_a_long_partition():
    network = fleet()
    network.publish("b", "x/before", b"0", qos=1, retained=True)
    network.run(500)
    network.partition([("b", "c"), ("a", "d")])
    network.publish("a", "x/left", b"1", qos=1, retained=True, rank=3)
    network.publish("c", "x/right", b"2", qos=0, retained=True)
    network.publish("d", "x/gone", b"3", qos=1, retained=True)
    network.run(500)
    network.publish("d", "x/gone", b"", qos=1, retained=True)
    network.run(500)
    advance_days(network)
    network.heal()
    network.run(3_000)
    assert_values_everywhere(network, {"x/before": b"0", "x/left": b"1", "x/right": b"2"})
    asserted = {name: counters(network, name)["retained_asserted"] for name in "abcd"}
    assert asserted == {"a": 1, "b": 0, "c": 1, "d": 0}
    again = network.devices["d"].mesh.retained.get("x/left")
    assert (again.rank, again.origin, again.qos) == (3, "a", 1)


def test_values_that_are_published_again_pass_the_checks_of_a_secured_fleet(tmp_path):
    """The value of a control topic is valid only on a signed lane."""
    secured = TaggedFleet(tmp_path)
    network = secured.network
    for name in "arb":
        make_fresh(network, name)
    network.partition([("r", "b")])
    for topic in (CONTROL, "x"):
        network.publish(
            "a", topic, b"1", qos=1, retained=True, priority=0 if topic == CONTROL else 2
        )
    network.run(500)
    advance_days(network)
    network.heal()
    network.run(3_000)
    assert secured.counter("retained_asserted", "a") >= 2
    assert {CONTROL, "x"} <= network.retained("b").keys()
    assert secured.violations("r") == secured.violations("b") == []


@pytest.mark.parametrize("alive", [True, False])
def test_value_below_the_floor_survives_only_while_its_origin_runs(alive):
    network = fleet("abcd", LINE)
    network.partition([("c", "d")])
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.run(500)
    if not alive:
        network.kill("a")
    advance_days(network)
    network.heal()
    network.run(4_000)
    assert_values_everywhere(network, {"x": b"1"} if alive else {})
    if not alive:
        network.restart("a")
        network.run(4_000)
        assert_values_everywhere(network, {})
        assert counters(network, "a")["retained_dropped"] == 1


def test_device_away_too_long_does_not_delete_newer_values():
    network = fleet()
    network.kill("d")
    network.publish("c", "x", b"1", qos=1, retained=True)
    network.run(500)
    network.kill("c")
    advance_days(network)
    network.restart("d")
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})


def test_newcomer_deletes_no_old_values():
    network = fleet()
    network.publish("d", "x", b"1", qos=1, retained=True)
    network.run(500)
    network.kill("d", disk_lost=True)
    advance_days(network)
    network.restart("d")
    assert is_stale(network, "d")
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})
    assert not is_stale(network, "d")
    network.partition([("b", "c"), ("a", "b")])
    network.heal()
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})


@pytest.mark.slow
def test_newcomer_that_is_killed_while_it_syncs_deletes_nothing():
    network = fleet("abc", [("a", "b"), ("b", "c")])
    for number in range(3_000):
        network.devices["a"].mesh.publish(
            f"x/{number}", bytes(200), network.now_ns, qos=0, retained=True
        )
    network.turn("a")
    network.run(500)
    network.kill("c", disk_lost=True)
    network.kill("a")
    advance_days(network)
    network.conditions.capacity_bytes = 100_000
    network.restart("c")
    stored = network.devices["c"].disk._content.retained
    while not 500 < len(stored) < 2_500:
        network.run(1)
        assert len(stored) < 2_500
    network.kill("c")
    network.restart("c")
    assert is_stale(network, "c")
    network.run(3_000)
    assert len(values(network)["b"]) == len(values(network)["c"]) == 3_000


def test_fleet_that_was_switched_off_resumes_with_the_same_values():
    network = fleet()
    network.publish("a", "x/one", b"1", qos=1, retained=True)
    network.publish("b", "x/two", b"1", qos=1, retained=True)
    network.run(500)
    network.partition([("a", "d"), ("c", "d")])
    network.publish("a", "x/two", b"", qos=1, retained=True)
    network.run(500)
    for name in "abcd":
        network.kill(name)
    advance_days(network)
    network.cut.clear()
    for name in "dabc":
        network.restart(name)
    network.run(4_000)
    assert_values_everywhere(network, {"x/one": b"1"})


@pytest.mark.parametrize("synchronised", [True, False])
def test_clock_far_ahead_deletes_nothing(synchronised):
    network = fleet()
    network.partition([("a", "d"), ("c", "d")])
    network.publish("c", "x", b"1", qos=0, retained=True)
    network.run(500)
    network.kill("c")
    network.set_wall_clock("d", skew_ms=11 * DAY_MS, synchronised=synchronised)
    network.run(3_000)
    network.heal()
    network.run(4_000)
    assert network.devices["d"].mesh.retained.floor > network.devices["a"].mesh.retained.floor
    assert_values_everywhere(network, {"x": b"1"})


def test_stale_device_keeps_tombstones_until_it_has_met_the_fleet():
    network = fleet()
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.run(500)
    network.publish("a", "x", b"", qos=1, retained=True)
    network.run(500)
    network.kill("d")
    advance_days(network)
    network.partition([("a", "d"), ("c", "d")])
    network.restart("d")
    network.run(3_000)
    assert network.devices["d"].mesh.retained.get("x").payload == b""
    network.heal()
    network.run(3_000)
    assert network.devices["d"].mesh.retained.get("x") is None
    assert_values_everywhere(network, {})


@pytest.mark.parametrize("old", [5, 1])
@pytest.mark.interpreted
def test_evicted_values_are_not_republished_endlessly(monkeypatch, old):
    monkeypatch.setattr("flockmq_broker.mesh.retained.retained_map.RETAINED_MERGED_TOPICS_MAX", 30)
    network = fleet()
    for number in range(old):
        network.publish("a", f"x/old/{number}", b"1", qos=1, retained=True)
    network.run(500)
    advance_days(network)
    network.partition([("b", "c"), ("a", "d")])
    for number in range(20):
        network.publish("a", f"x/left/{number}", b"1", qos=number % 2, retained=True)
        network.publish("d", f"x/right/{number}", b"1", qos=number % 2, retained=True)
    network.run(500)
    network.heal()
    network.run(10_000)
    assert_values_everywhere(network, values(network)["a"])
    assert len(network.devices["a"].mesh.retained) == 30
    assert counters(network, "a")["retained_evicted"] >= 4 + old
    before = [counters(network, name) for name in "abcd"]
    network.run(20_000)
    for name, earlier in zip("abcd", before, strict=True):
        later = counters(network, name)
        for what in ("reconciliations", "retained_evicted", "retained_asserted", "reconciled"):
            assert later[what] == earlier[what]


def test_deletions_during_a_partition_hold_at_every_qos():
    network = fleet()
    for number in range(20):
        network.publish("a", f"x/{number}", b"1", qos=number % 3, retained=True)
    network.run(500)
    network.partition([("b", "c"), ("a", "d")])
    for number in range(0, 20, 2):
        network.publish("d", f"x/{number}", b"", qos=number % 3, retained=True)
    network.run(500)
    network.heal()
    network.run(1_000)
    assert_values_everywhere(network, {f"x/{number}": b"1" for number in range(1, 20, 2)})


@pytest.mark.parametrize("seed", range(12))
def test_newest_value_wins_after_random_crashes_and_absences(seed):
    random = Random(seed)
    network = fleet()
    newest = {}
    for step in range(25):
        down = [name for name, device in network.devices.items() if device.mesh is None]
        up = [name for name in "abcd" if name not in down]
        draw = random.random()
        if draw < 0.6:
            topic = f"x/{random.randint(0, 4)}"
            newest[topic] = b"" if random.random() < 0.4 else b"%d" % step
            qos = random.randint(0, 2)
            network.publish(random.choice(up), topic, newest[topic], qos=qos, retained=True)
        elif draw < 0.75 and len(up) > 1:
            network.kill(random.choice(up), disk_lost=random.random() < 0.2)
        elif draw < 0.9 and down:
            network.restart(random.choice(down))
            network.run(3_000)
        else:
            advance_days(network, random.choice([1, 5, 11]))
        network.run(1_500)
    for name in sorted(name for name, device in network.devices.items() if device.mesh is None):
        network.restart(name)
        network.run(5_000)
    assert_values_everywhere(
        network, {topic: payload for topic, payload in newest.items() if payload}
    )


HOUR = 3600 * 1000 << LOGICAL_BITS
LONG = TOMBSTONE_MS << LOGICAL_BITS


def test_horizon_moves_in_full_hours():
    assert horizon_of(LONG + HOUR - 1) == 0
    assert horizon_of(LONG + HOUR) == HOUR
    assert horizon_of(5) == 0


NOW = 2 * LONG
DAY = DAY_MS << LOGICAL_BITS


def is_stale_at(horizon, clock, up_days=0):
    horizon.floor(clock, up_days * DAY_MS * MS)
    return horizon.stale


def test_staleness_depends_on_time_off_not_on_uptime():
    assert not is_stale_at(TombstoneHorizon(0, NOW - LONG, 0), NOW)
    away = TombstoneHorizon(0, NOW - LONG - HOUR, 0)
    assert is_stale_at(away, NOW)
    assert is_stale_at(away, NOW + 9 * DAY, up_days=9)
    assert not is_stale_at(away, NOW + 11 * DAY, up_days=11)
    recent = TombstoneHorizon(0, NOW - DAY, 0)
    assert not is_stale_at(recent, NOW + 12 * DAY, up_days=12)


def test_staleness_is_computed_again_when_a_clock_from_1970_is_corrected():
    away = TombstoneHorizon(0, DAY, 0)
    assert not is_stale_at(away, DAY)
    assert is_stale_at(away, DAY + NOW)


def test_time_in_a_new_fleet_counts_across_reboots():
    new = TombstoneHorizon(None, 0, 0)
    assert is_stale_at(new, NOW)
    since = new.known_since
    assert is_stale_at(TombstoneHorizon(since, NOW + 4 * DAY, 0), NOW + 5 * DAY)
    assert not is_stale_at(TombstoneHorizon(since, NOW + 10 * DAY, 0), NOW + 11 * DAY)
    slept = TombstoneHorizon(since, NOW + 4 * DAY, 0)
    assert is_stale_at(slept, NOW + 15 * DAY)
    assert slept.known_since > since


def test_time_in_the_fleet_is_stored_once_for_each_change():
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=wall_ms_of(NOW))

    def stored():
        mesh.publish("t", b"1", 0, qos=1)
        mesh.finish_bundles(0)
        return mesh.take_changes().known_since

    mesh._state.purge_tombstones(0)
    assert stored() > NOW
    assert stored() is None
    mesh._state.horizon.agree(horizon_of(NOW), NOW)
    assert stored() == 0
    assert stored() is None


def test_stale_device_settles_only_with_one_that_is_not_stale():
    horizon = TombstoneHorizon(None, 0, 0)
    assert horizon.floor(NOW, 0) == 0
    horizon.agree(0, NOW)
    assert is_stale_at(horizon, NOW)
    horizon.agree(horizon_of(NOW) - HOUR, NOW)
    assert horizon.floor(NOW, 0) == horizon_of(NOW)
    assert not horizon.stale
    assert horizon.known_since == 0


def test_clock_of_a_neighbour_that_is_years_ahead_moves_no_stamp():
    network = fleet("ab", [("a", "b")])
    present = network.devices["a"].mesh.clock(network.now_ns)
    network.set_wall_clock("b", skew_ms=50 * 365 * DAY_MS, synchronised=False)
    network.run(3_000)
    assert network.devices["a"].mesh._state.peers["b"].exchange.floor > present
    stamp = network.publish("a", "x", b"1", qos=1, retained=True)
    assert 0 < stamp - present < 5_000 << LOGICAL_BITS
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})
    network.set_wall_clock("b", skew_ms=0, synchronised=False)
    network.run(1_000)
    network.publish("a", "x/new", b"2", qos=1, retained=True)
    network.run(50)
    assert network.payloads("b")[-1] == b"2", "it does not wait until the maps are compared"
