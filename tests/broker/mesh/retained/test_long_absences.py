"""Devices that are away for longer than tombstones are kept restore no deleted value and delete no valid one.

Wall clocks jump by eleven days, since simulating that time would take too long.
"""

from collections import Counter
from dataclasses import replace
from random import Random
from unittest.mock import patch

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.clocks.machine_time import Restart
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import TOMBSTONE_MS
from flockmq_broker.mesh.retained_map.horizon import horizon_of
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from flockmq_broker.mesh.wire.control import Tombstones
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import Network
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet

DAY_MS = 24 * 3600 * 1000
LINE = [("a", "b"), ("b", "c"), ("c", "d")]


def fleet(names="abcd", edges=None):
    network = Network(names, edges or [*LINE, ("a", "d")])
    network.run(3_500)
    return network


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
    for name in "abc":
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
    again = network.devices["d"].mesh.retained.get("x/left")
    assert (again.rank, again.origin, again.qos) == (3, "a", 1)


def test_old_values_pass_the_checks_of_a_secured_fleet(tmp_path):
    """The value of a control topic is valid only on a signed lane."""
    secured = TaggedFleet(tmp_path)
    network = secured.network
    network.partition([("r", "b")])
    for topic in (CONTROL, "x"):
        network.publish(
            "a", topic, b"1", qos=1, retained=True, priority=0 if topic == CONTROL else 2
        )
    network.run(500)
    advance_days(network)
    network.heal()
    network.run(3_000)
    assert {CONTROL, "x"} <= network.retained("b").keys()
    assert secured.violations("r") == secured.violations("b") == []


@pytest.mark.parametrize("alive", [True, False])
def test_board_that_has_run_alone_deletes_nothing(alive):
    network = fleet("abcd", LINE)
    network.partition([("c", "d")])
    network.publish("a", "x", b"1", qos=1, retained=True)
    network.run(500)
    if not alive:
        network.kill("a")
    advance_days(network)
    network.heal()
    network.run(4_000)
    assert_values_everywhere(network, {"x": b"1"})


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
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})
    network.partition([("b", "c"), ("a", "b")])
    network.heal()
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})


@pytest.mark.slow
def test_newcomer_that_is_killed_while_it_syncs_deletes_nothing():
    network = fleet("abc", [("a", "b"), ("b", "c")])
    for number in range(3_000):
        network.devices["a"].mesh.publish(
            f"x/{number}", bytes(200), network.now_ns, Policy(qos=0, retained=True)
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
    assert network.devices["d"].mesh.retained.horizon > network.devices["a"].mesh.retained.horizon
    assert_values_everywhere(network, {"x": b"1"})


def delete_while_away(network, spare, **options):
    """Delete x while a device that has it is off. At QoS 0, no log has the deletion."""
    network.publish("a", "x", b"start", retained=True, **options)
    network.run(500)
    network.kill(spare)
    network.publish("a", "x", b"", retained=True)
    network.run(500)
    advance_days(network)


def test_spare_brings_no_deleted_value_back_after_all_were_off_for_a_year():
    network = fleet()
    delete_while_away(network, "d")
    for name in "abc":
        network.kill(name)
    advance_days(network, 365)
    for name in "dabc":
        network.restart(name)
    network.run(4_000)
    assert_values_everywhere(network, {})
    assert network.payloads("a") == [b"start", b""]


def test_deletion_outlives_all_boards_that_have_seen_it():
    network = fleet()
    delete_while_away(network, "d")
    for name in "abc":
        network.kill(name, disk_lost=True)
        network.restart(name)
        network.run(4_000)
    network.restart("d")
    network.run(4_000)
    assert_values_everywhere(network, {})
    assert [network.payloads(name).count(b"start") for name in "abc"] == [1, 1, 1]


@pytest.mark.parametrize("options", [{}, {"will": 7}])
@pytest.mark.parametrize("days_back", [0, 20])
def test_deleted_topic_takes_a_new_value_whatever_its_rank_and_clock(days_back, options):
    network = fleet()
    advance_days(network, 30)
    delete_while_away(network, "d", rank=5)
    network.set_wall_clock("b", skew_ms=(41 - days_back) * DAY_MS, synchronised=True)
    network.publish("b", "x", b"new", qos=1, retained=True, **options)
    network.restart("d")
    network.run(6_000)
    assert_values_everywhere(network, {"x": b"new"})


def test_old_large_value_reaches_a_new_board_after_its_placeholder_was_alone():
    network, large = fleet("abc", LINE[:2]), bytes(300_000)
    network.kill("c")
    network.publish("a", "x", large, qos=1, retained=True)
    network.run(500)
    network.kill("a")
    network.kill("b")
    network.devices["b"].disk._content.large.clear()
    network.restart("b")
    advance_days(network)
    network.restart("c")
    network.run(3_000)
    network.restart("a")
    network.run(20_000)
    assert_values_everywhere(network, {"x": large})


@pytest.mark.parametrize("size", [1, 300_000])
def test_log_brings_no_deleted_value_back_whose_tombstone_is_gone(monkeypatch, size):
    """Releases up to 0.7.0 drop old tombstones instead of compacting them."""
    monkeypatch.setattr(RetainedMap, "_compact", lambda *_: None)
    network = fleet("abc", LINE[:2])
    network.partition([("b", "c")])
    for payload, qos in (bytes(size), 1), (b"", 0):  # so no log has the deletion
        network.publish("a", "x", payload, qos=qos, retained=True)
        network.run(500)
    advance_days(network)
    network.heal()
    network.run(3_000)
    assert not network.payloads("c")
    assert_values_everywhere(network, {})
    assert counters(network, "c")["retained_too_old"], "the value has come from the log"


@pytest.mark.slow
def test_value_that_a_neighbour_keeps_refusing_is_reported_until_it_arrives(tmp_path):
    secured = TaggedFleet(tmp_path)
    network = secured.network
    network.partition([("r", "b")])
    for topic in ("x/refused", "x/taken"):
        network.publish("a", topic, b"1", retained=True)
    network.run(500)
    secured.authenticators["b"].may_publish = lambda _, topic, *__: topic != "x/refused"
    network.heal()
    network.run(10_000)
    assert secured.mesh("r").statistics().differing == {}
    network.run(45_000)
    assert secured.mesh("r").statistics().differing == {"b": ("x/refused",)}
    del secured.authenticators["b"].may_publish
    network.run(25_000)
    assert secured.mesh("r").statistics().differing == {}


def test_forged_compacted_tombstone_does_not_delete_a_recent_status(tmp_path):
    secured = TaggedFleet(tmp_path)
    clock = secured.network.publish("a", CONTROL, b"up", qos=1, retained=True, priority=0)
    secured.network.run(500)
    secured.send_control(Tombstones([(clock + 1, text_hash(CONTROL), 0)]))
    assert secured.network.retained("b") == {CONTROL: b"up"}
    secured.send_control(Tombstones([(-1, 1, 0)]))
    assert secured.violations() == ["compacted tombstone outside its limits"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("old", [5, 1])
def test_evicted_values_are_not_sent_endlessly(monkeypatch, old):
    monkeypatch.setattr(
        "flockmq_broker.mesh.retained_map.retained_map.RETAINED_MERGED_TOPICS_MAX", 30
    )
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
    assert counters(network, "a")["retained_evicted"] >= old
    before = [counters(network, name) for name in "abcd"]
    network.run(20_000)
    for name, earlier in zip("abcd", before, strict=True):
        later = counters(network, name)
        for what in ("reconciliations", "retained_evicted", "reconciled"):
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


@pytest.mark.slow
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


def test_clock_of_a_neighbour_that_is_years_ahead_moves_no_stamp():
    network = fleet("ab", [("a", "b")])
    present = network.devices["a"].mesh.clock(network.now_ns)
    network.set_wall_clock("b", skew_ms=50 * 365 * DAY_MS, synchronised=False)
    network.run(3_000)
    stamp = network.publish("a", "x", b"1", qos=1, retained=True)
    assert 0 < stamp - present < 5_000 << LOGICAL_BITS
    network.run(3_000)
    assert_values_everywhere(network, {"x": b"1"})
    network.set_wall_clock("b", skew_ms=0, synchronised=False)
    network.run(1_000)
    network.publish("a", "x/new", b"2", qos=1, retained=True)
    network.run(50)
    assert network.payloads("b")[-1] == b"2", "it does not wait until the maps are compared"


def test_new_board_gets_values_before_the_deletions_that_it_lacks():
    network = Network("ab", [])
    mesh = network.devices["a"].running
    for number in range(600):
        payload = b"" if number % 200 else b"1"
        mesh.publish(
            f"x/{number}/{'-' * 200}", payload, network.now_ns, Policy(qos=0, retained=True)
        )
    network.turn("a")
    network.connect(("a", "b"))
    network.run(3_000)
    arrived = [bool(entry.payload) for _, entry in network.devices["b"].running.retained.items()]
    assert arrived == [True] * 3 + [False] * 597


def boot_two_days_behind():
    """Return a fleet in which a has written x, and has then booted without a link or the right time."""
    network = fleet("abc", [("a", "b"), ("a", "c")])
    advance_days(network, 5)
    network.kill("c", disk_lost=True)
    network.publish("a", "x", b"first", qos=1, retained=True)
    network.run(2_000)
    network.partition([("a", "b")])
    network.kill("a")
    network.set_wall_clock("a", skew_ms=3 * DAY_MS, synchronised=False)
    disk_boot = network.devices["a"].disk.boot
    with patch.object(
        type(network.devices["a"].disk),
        "boot",
        lambda _, *given: replace(
            disk_boot(*given), restart=Restart(rebooted=True, has_new_boot=True)
        ),
    ):
        network.restart("a")
    network.publish("a", "status", b"up", qos=1, retained=True)
    return network


def restart_after(network, days):
    """Stop the processes of a and b for some days, while their machines keep running."""
    for name in "ab":
        network.kill(name)
    network.run(days * DAY_MS)
    for name in "ab":
        network.restart(name)


def test_restart_of_the_process_does_not_correct_a_stamp_twice():
    network = boot_two_days_behind()
    network.heal()
    network.run(5_000)
    network.partition([("a", "b")])
    for name in "ab":
        network.publish(name, "x", name.encode(), qos=1, retained=True)
        network.run(2_000)
    restart_after(network, 3)
    network.heal()
    network.run(10_000)
    assert_values_everywhere(network, {"x": b"b"})


@pytest.mark.parametrize("writers", ["b", "ab", "ba"])
@pytest.mark.parametrize("off_days", [None, 0, 3])
@pytest.mark.parametrize("is_in_steps", [False, True])
def test_last_write_wins_after_a_boot_that_is_behind_its_own_stamps(writers, off_days, is_in_steps):
    network = boot_two_days_behind()
    for name in writers:
        network.publish(name, "x", name.encode(), qos=1, retained=True)
        network.run(2_000)
    if off_days is not None:
        restart_after(network, off_days)
    if is_in_steps:  # a program links first, and is behind too
        network.set_wall_clock("c", skew_ms=4 * DAY_MS, synchronised=True)
        network.boot("c")
        network.devices["c"].running.act_as_program()
        network.connect(("a", "c"))
        network.run(5_000)
    network.heal()
    network.run(10_000)
    assert_values_everywhere(network, {"x": writers[-1].encode()})


def test_value_that_was_shared_with_an_early_date_beats_an_older_concurrent_one():
    network = boot_two_days_behind()
    for name in "ba":
        network.publish(name, "x", name.encode(), qos=1, retained=True)
        network.run(2_000)
    network.set_wall_clock("c", skew_ms=4 * DAY_MS, synchronised=True)
    network.restart("c")
    network.run(5_000)
    network.heal()
    network.run(10_000)
    assert_values_everywhere(network, {"x": b"a"})


def test_log_does_not_restore_a_signed_value_whose_tombstone_was_evicted(tmp_path, monkeypatch):
    for limit in ("RETAINED_ENTRIES_MAX", "TOMBSTONES_MIN"):
        monkeypatch.setattr(f"flockmq_broker.mesh.retained_map.retained_map.{limit}", 2)
    network = TaggedFleet(tmp_path, TagStrength.SIGNED).network
    network.publish("a", "x", b"old", qos=1, retained=True)
    network.run(500)
    for topic in "xyzw":
        network.publish("b", topic, b"", qos=1, retained=True)
        network.run(500)
    for name in "bra":
        network.kill(name)
        network.restart(name)
        network.run(5_000)
        assert not any(values(network).values())


@pytest.mark.parametrize("restarts_alone", [False, True])
def test_log_does_not_give_a_new_board_a_deleted_signed_value(
    tmp_path, monkeypatch, restarts_alone
):
    """The log of `a` has the value. Its deletion is in no log, and only a compacted tombstone in the maps."""
    for limit in ("RETAINED_ENTRIES_MAX", "TOMBSTONES_MIN"):
        monkeypatch.setattr(f"flockmq_broker.mesh.retained_map.retained_map.{limit}", 2)
    network = TaggedFleet(tmp_path, TagStrength.SIGNED).network
    for topic in "x", "x/current":
        network.publish("a", topic, b"old", qos=1, retained=True)
    network.run(500)
    for topic in "xyzw":
        network.publish("b", topic, b"", qos=0, retained=True)
        network.run(500)
    network.kill("b", disk_lost=True)
    network.partition([("b", "r")])
    network.restart("b")
    if restarts_alone:  # it then takes the bundles as missed ones, not as history
        network.run(5_000)
        network.kill("b")
        network.restart("b")
    network.devices["b"].mesh._reconciler.fetches_compacted = False  # so the log comes first
    network.heal()
    network.run(30_000)
    assert_values_everywhere(network, {"x/current": b"old"})


def test_restarted_device_gets_each_signed_value_although_it_lacks_a_tombstone(tmp_path):
    secured = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = secured.network
    clock = network.publish("a", "t", b"before", qos=1)
    network.run(500)
    network.kill("b")
    secured.mesh("r").retained.compacted.add((clock, text_hash("gone"), 0))
    for topic, payload in ("x", b"1"), ("x", b"2"), ("t", b"after"):
        network.publish("a", topic, payload, qos=1, retained=topic == "x")
        network.run(500)
    network.restart("b")
    network.run(5_000)
    missed = [payload for payload in network.payloads("b") if payload != b"before"]
    assert missed == [b"1", b"2", b"after"]


def test_forged_compacted_tombstone_only_delays_a_signed_value(tmp_path):
    secured = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network = secured.network
    network.partition([("a", "r")])
    clock = network.publish("a", "x", b"valid", qos=1, retained=True)
    network.run(500)
    secured.send_control(Tombstones([(clock + 1, text_hash("x"), 0)]))
    network.run(5_000)
    network.heal()
    network.run(30_000)
    assert_values_everywhere(network, {"x": b"valid"})


def test_write_times_of_evicted_topics_are_deleted(monkeypatch):
    for limit in ("RETAINED_ENTRIES_MAX", "TOMBSTONES_MIN"):
        monkeypatch.setattr(f"flockmq_broker.mesh.retained_map.retained_map.{limit}", 4)
    network = boot_two_days_behind()
    for number in range(40):
        for payload in b"job", b"":
            network.publish("a", f"job/{number}", payload, qos=1, retained=True)
            network.run(100)
    stored = network.devices["a"].disk.boot().write_times
    assert "job/39" in stored and len(stored) < 20
