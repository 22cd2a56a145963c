"""A restored or replaced disk loses no acknowledged message, and repeats none."""

import shutil
import sqlite3
from contextlib import closing
from copy import deepcopy
from random import Random

import pytest

from flockmq_broker.mesh.events import Forgotten, MeshChanges, StreamForks
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.storage.store.state_store import FILE, Store
from sim.disk import Disk
from sim.network import CrashKind, Network
from tests.broker.mesh.tagged_fleet import TaggedFleet

LINKS_OF_A = [("a", "b"), ("a", "c")]
LOW = 512
"""An incarnation without a random part, which is raised to just above a lost start."""


def fleet():
    network = Network("abc", [*LINKS_OF_A, ("b", "c")])
    network.run(3_500)
    network.publish("a", "t", b"first", qos=1)
    network.run(500)
    return network


def start_and_publish(network, payloads):
    """Start a again for each payload, and publish it there."""
    for payload in payloads:
        if network.devices["a"].mesh:
            network.kill("a")
        network.restart("a")
        network.publish("a", "t", payload, qos=1)
        network.run(500)
    return payloads


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize(("lost_starts", "starts_alone"), [(1, 1), (1, 3), (2, 2), (3, 2)])
def test_all_starts_reach_a_neighbour_and_a_device_that_was_away(
    is_empty, lost_starts, starts_alone
):
    network = fleet()
    disk = Disk() if is_empty else deepcopy(network.devices["a"].disk)
    network.kill("c")
    lost = start_and_publish(network, [b"lost %d" % n for n in range(lost_starts)])
    network.kill("a")
    network.devices["a"].disk = disk
    network.partition(LINKS_OF_A)
    alone = start_and_publish(network, [b"alone %d" % n for n in range(starts_alone)])
    assert network.payloads("a", rebuild=False)[-starts_alone:] == alone
    network.heal()
    network.run(3_000)
    network.restart("c")
    network.run(3_000)
    for name in "bc":
        assert network.payloads(name, rebuild=False) == [b"first", *lost, *alone]


def test_first_neighbour_that_has_missed_the_lost_starts_costs_no_message():
    network = fleet()
    backup = deepcopy(network.devices["a"].disk)
    network.partition([("a", "c"), ("b", "c")])
    start_and_publish(network, [b"lost 1", b"lost 2"])
    network.kill("a")
    network.devices["a"].disk = backup
    network.partition([("a", "b")])
    network.cut.discard(("a", "c"))
    start_and_publish(network, [b"restored"])
    network.run(3_000)
    assert network.payloads("c") == [b"first", b"restored"]
    network.heal()
    network.run(3_000)
    network.publish("a", "t", b"last", qos=1)
    network.run(3_000)
    assert network.payloads("b") == [b"first", b"lost 1", b"lost 2", b"restored", b"last"]
    assert network.payloads("c").count(b"restored") == network.payloads("c").count(b"last") == 1


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize("is_held", [True, False])
def test_message_that_the_first_neighbour_lacks_is_fetched_or_reported(is_empty, is_held):
    network = fleet()
    disk = Disk() if is_empty else deepcopy(network.devices["a"].disk)
    network.partition([("a", "c"), ("b", "c")])
    network.publish("a", "t", b"lost", qos=1)
    network.run(500)
    network.kill("a")
    network.devices["a"].disk = disk
    network.partition([("a", "b")])
    network.cut.discard(("a", "c"))
    start_and_publish(network, [b"new"])
    if not is_held:
        network.kill("b")
        network.restart("b")
    network.run(3_000)
    network.heal()
    network.run(15_000)
    assert network.payloads("c") == [b"first", b"new"] + [b"lost"] * is_held
    assert bool(network.devices["c"].mesh.statistics().missing) != is_held


def restart(network, name):
    network.kill(name)
    network.restart(name)


def reach_only(network, *links):
    network.heal()
    network.partition([each for each in [*LINKS_OF_A, ("b", "c")] if each not in links])
    network.run(4_000)


def fork(network, lost, new):
    """Let only b get a message of a. Then give a an empty disk, whose message only c gets."""
    reach_only(network, ("a", "b"))
    network.publish("a", "t", lost, qos=1)
    network.run(500)
    incarnation = network.devices["a"].mesh.statistics().incarnation
    network.kill("a")
    network.devices["a"].disk = Disk(incarnation + 1_000)
    reach_only(network, ("a", "c"))
    start_and_publish(network, [new])
    network.run(3_000)


def test_device_that_restarts_before_it_hears_of_a_fork_gets_the_branch_once():
    network = fleet()
    fork(network, b"lost", b"new")
    for _ in range(2):
        restart(network, "c")
        network.heal()
        network.run(15_000)
        assert network.payloads("c", rebuild=False) == [b"first", b"new", b"lost"]


def test_branch_is_reported_although_all_that_knew_of_it_have_restarted():
    network = fleet()
    fork(network, b"lost", b"new")
    reach_only(network, ("a", "b"))
    network.partition(LINKS_OF_A)
    restart(network, "a")
    restart(network, "b")
    network.heal()
    network.run(15_000)
    assert "a" in network.devices["c"].mesh.statistics().missing


def test_later_fork_does_not_hide_an_earlier_one():
    network = fleet()
    fork(network, b"lost 1", b"new 1")
    fork(network, b"lost 2", b"new 2")
    reach_only(network, ("a", "b"))
    network.heal()
    network.run(15_000)
    assert sorted(network.payloads("c")) == [b"first", b"lost 1", b"lost 2", b"new 1", b"new 2"]


def hide_behind_lost_starts(network):
    """Give a its backup. Only b knows the lost starts, and only c gets the message of the lower, restored one."""
    backup = deepcopy(network.devices["a"].disk)
    network.partition([("a", "c"), ("b", "c")])
    start_and_publish(network, [b"lost 1", b"lost 2"])
    network.kill("a")
    network.devices["a"].disk = backup
    backup.boot()
    backup.commit(MeshChanges(incarnation=10))  # so that no start takes the number of a lost one
    reach_only(network, ("a", "c"))
    start_and_publish(network, [b"restored"])
    network.run(70_000)


def test_messages_that_a_lost_start_has_hidden_for_minutes_are_reported():
    hide_behind_lost_starts(network := fleet())
    network.heal()
    network.run(5_000)
    assert network.devices["a"].mesh.statistics().counters["messages_stranded"] == 1


@pytest.mark.slow_cases
@pytest.mark.parametrize("restarts", [0, 1, 2])
def test_messages_that_a_lost_start_has_hidden_arrive_with_the_next_one(restarts):
    hide_behind_lost_starts(network := fleet())
    apart = start_and_publish(network, [b"apart %d" % n for n in range(restarts)])
    network.heal()
    network.run(5_000)
    network.publish("a", "t", b"next", qos=1)
    network.run(30_000)
    for name in "bc":
        got = sorted(network.payloads(name))
        assert got == [*apart, b"first", b"lost 1", b"lost 2", b"next", b"restored"], name


def start_on_empty_disk(network, incarnation, neighbour, payload):
    network.kill("a")
    network.devices["a"].disk = Disk(incarnation)
    reach_only(network, ("a", neighbour))
    start_and_publish(network, [payload])
    network.run(3_000)


def fleet_with_two_branches(higher):
    """Only c gets the message of start 1,000. Only b knows a higher start, whose bundles no log has any longer."""
    network = fleet()
    start_on_empty_disk(network, higher, "b", b"higher")
    network.publish("a", "t", b"last", qos=1)
    network.run(500)
    start_on_empty_disk(network, 1_000, "c", b"lower")
    restart(network, "b")
    return network


@pytest.mark.slow_cases
@pytest.mark.parametrize(("higher", "neighbour"), [(1_001, "c"), (1_010, "c"), (1_010, "b")])
def test_disk_that_continues_the_higher_of_two_lost_starts_does_not_hide_the_lower(
    higher, neighbour
):
    network = fleet_with_two_branches(higher)
    start_on_empty_disk(network, LOW, neighbour, b"new")
    network.heal()
    network.run(30_000)
    assert network.payloads("b", rebuild=False).count(b"lower") == 1


@pytest.mark.parametrize("alone", [[], [b"alone"]])
def test_disk_that_continues_a_lost_start_does_not_hide_its_own_earlier_start(alone):
    network = fleet_with_two_branches(1_010)
    reach_only(network)
    restart(network, "a")
    start_and_publish(network, alone)
    reach_only(network, ("a", "b"))
    network.run(15_000)
    got = sorted(network.payloads("b", rebuild=False))
    assert got == [*alone, b"first", b"higher", b"last", b"lower"]


def test_lower_branch_arrives_although_its_origin_never_returns():
    network = fleet_with_two_branches(1_010)
    network.kill("a")
    network.heal()
    network.run(60_000)
    assert network.payloads("b", rebuild=False).count(b"lower") == 1
    assert not network.devices["b"].mesh.statistics().missing


@pytest.mark.slow
def test_renumbered_messages_are_not_repeated_through_a_hole():
    network, lower = fleet(), [b"lower %d" % number for number in range(5)]
    start_on_empty_disk(network, 1_010, "b", b"higher")
    start_on_empty_disk(network, 1_000, "c", lower[0])
    for payload in lower[1:]:
        network.publish("a", "t", payload, qos=1)
        network.run(100)
    network.heal()
    network.run(60_000)
    assert sorted(network.payloads("b", rebuild=False)) == [b"first", b"higher", *lower]
    assert not network.devices["b"].mesh.statistics().missing


@pytest.mark.slow
def test_abandoned_pieces_in_a_hole_do_not_repeat_their_message_for_ever():
    network, large = fleet(), Random(1).randbytes(600_000)
    start_on_empty_disk(network, 1_010, "b", b"higher")
    start_on_empty_disk(network, 1_000, "c", large)  # it begins anew when the first link moves it
    network.heal()
    network.run(120_000)
    assert 1 <= network.payloads("b", rebuild=False).count(large) <= 2, "once from each incarnation"
    assert not network.devices["b"].mesh.statistics().missing


def test_renumbered_message_is_delivered_although_its_first_copy_has_come_as_history():
    network = fleet_with_two_branches(1_010)
    start_on_empty_disk(network, LOW, "c", b"new")
    network.heal()
    network.run(30_000)
    assert b"new" in network.payloads("b", rebuild=True)
    assert network.payloads("b", rebuild=False).count(b"new") == 1


def test_lost_start_that_has_only_said_hello_does_not_silence_its_successor(tmp_path):
    tagged = TaggedFleet(tmp_path)
    network = tagged.network
    for incarnation in 1_010, 1_000:
        network.kill("a")
        network.devices["a"].disk = Disk(incarnation)
        network.restart("a")
        network.run(4_000)
    network.publish("a", "beat", b"alive", lifetime_ms=3_000)
    network.run(500)
    assert tagged.received("r") == [("beat", b"alive")]


def test_backup_with_an_unsent_message_does_not_repeat_it():
    network = fleet()
    network.partition(LINKS_OF_A)
    start_and_publish(network, [b"unsent"])
    backup = deepcopy(network.devices["a"].disk)
    network.heal()
    start_and_publish(network, [b"lost"])
    network.devices["a"].disk = backup
    start_and_publish(network, [b"new"])
    assert network.payloads("b") == [b"first", b"unsent", b"lost", b"new"]


def test_power_cut_right_after_the_first_link_repeats_nothing():
    network = fleet()
    network.partition(LINKS_OF_A)
    start_and_publish(network, [b"1", b"2"])
    network.heal()
    network.run(300)
    network.kill("a", how=CrashKind.POWER)
    network.restart("a")
    network.run(3_000)
    assert network.payloads("b") == [b"first", b"1", b"2"]


def boot(folder, *, links=False, raises=0):
    with closing(Store(folder)) as store:
        restored = store.boot()
        store.commit(MeshChanges(incarnation=restored.incarnation + raises, is_linked=links))
    return restored


def test_store_remembers_the_last_incarnation_with_a_link(tmp_path):
    assert boot(tmp_path).linked == boot(tmp_path).linked == 0
    linked = boot(tmp_path, links=True).incarnation
    assert boot(tmp_path, raises=1).linked == boot(tmp_path).linked == linked


def test_store_keeps_forks_until_their_origin_is_forgotten(tmp_path):
    forks = {("a", 5): StreamForks({9: (1, 7)}, {9: (1, 3)})}
    departure = MeshChanges(departed=["a"], forgotten=Forgotten(1, b"names"))
    for changes, expected in [(MeshChanges(forks=forks), forks), (departure, {})]:
        with closing(Store(tmp_path)) as store:
            store.boot()
            store.commit(changes)
        assert boot(tmp_path).forks == expected


def test_start_of_an_earlier_release_counts_as_linked(tmp_path):
    with closing(Store(tmp_path)) as store:
        earlier = store.boot().incarnation + 64
    with closing(sqlite3.connect(tmp_path / FILE)) as database, database:
        database.execute("UPDATE number SET value = ? WHERE name LIKE 'incarnation%'", (earlier,))
    assert boot(tmp_path).linked == earlier


def test_correct_clock_gives_a_restored_disk_the_highest_incarnation(tmp_path, monkeypatch):
    def boot_on(day, disk):
        wall_ms = 1_900_000_000_000 + day * 86_400_000
        monkeypatch.setattr("flockmq_broker.storage.store.tables.mesh.wall_ms", lambda: wall_ms)
        return boot(tmp_path / disk).incarnation

    boot_on(0, "backup")
    assert max(boot_on(day, "lost") for day in range(3)) < boot_on(3, "backup")


def test_superseded_value_of_a_lost_disk_is_kept_for_the_agent_of_a_third_device():
    network = fleet()
    read_back = network.devices["c"].running.read_back
    read_back.merged_prefixes = ("set/",)

    def write(payload):
        for topic in "set/a", "other":
            network.publish("a", topic, payload, qos=1, retained=True)
        network.run(500)

    reach_only(network, ("a", "b"))
    write(b"first")
    write(b"last")
    start_on_empty_disk(network, 1_000, "c", b"back")
    write(b"new")
    reach_only(network, ("b", "c"))
    network.run(10_000)
    assert [(topic, entry.payload) for topic, entry in read_back.take()] == [("set/a", b"last")]
    assert network.retained("c")["set/a"] == b"new"


def test_fetched_branch_is_not_published_again_when_a_higher_lost_start_turns_up():
    network = Network("abcd", [("a", other) for other in "bcd"])
    for incarnation, neighbour in (3_000, "d"), (1_000, "b"), (2_000, "c"):
        network.kill("a")
        network.devices["a"].disk = Disk(incarnation)
        network.heal()
        network.partition([("a", other) for other in "bcd" if other != neighbour])
        start_and_publish(network, [b"%d" % incarnation])
        network.run(3_500)
    network.heal()
    network.partition([("a", "d")])
    network.run(5_000)
    assert b"1000" in network.payloads("a", rebuild=True)
    network.heal()
    network.run(15_000)
    for name in "bc":
        assert sorted(network.payloads(name, rebuild=False)) == [b"1000", b"2000", b"3000"]
    assert [
        sequence for _, sequence in network.devices["a"].mesh.progress.positions().values()
    ] == [1]


def test_fork_of_an_origin_that_is_not_known_yet_is_reported():
    network = Network("abcd", [*LINKS_OF_A, ("b", "c"), ("c", "d")])
    network.run(4_000)
    network.kill("d")
    fork(network, b"lost", b"new")
    restart(network, "b")
    reach_only(network, ("b", "c"))
    network.restart("d")
    network.run(15_000)
    assert network.payloads("d", rebuild=False) == [b"new"]
    assert list(network.devices["d"].mesh.statistics().missing) == ["a"]


@pytest.mark.slow
def test_branch_of_a_revoked_predecessor_is_refused_only_once(tmp_path):
    tagged = TaggedFleet(tmp_path, TagStrength.SIGNED)
    network, signers = tagged.network, tagged.authenticators["a"].signers
    network.publish("a", "t", b"lost", qos=1)
    network.run(500)
    network.kill("a")
    tagged.identities.revoke("a")
    shutil.rmtree(tmp_path / "a")
    tagged.identities.join("a")
    network.devices["a"].disk = Disk(1_000)
    network.boot("a")
    tagged.authenticators["a"]._revoked = lambda: {signers.get(signers.own_number).serial}
    tagged.mesh("a")._state.startup.on_hello()  # as if it had met another neighbour first
    network.publish("a", "t", b"new", qos=1)
    for _ in range(3):
        network.connect(("a", "r"))
        network.run(10_000)
        network.disconnect(("a", "r"))
        assert tagged.counter("tags_refused", "a") == 1


def test_two_disks_that_go_above_the_same_lost_start_take_different_positions():
    network = fleet()
    start_on_empty_disk(network, 5_000, "b", b"known")
    reach_only(network, ("b", "c"))
    start_on_empty_disk(network, 1_000, "b", b"one")
    start_on_empty_disk(network, 1_007, "c", b"other")
    network.heal()
    network.run(15_000)
    for name in "bc":
        assert sorted(network.payloads(name, rebuild=False)[2:]) == [b"one", b"other"]
