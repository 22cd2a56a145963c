"""Crashes after frames were sent and before the commit: neighbours have bundles that the device has forgotten."""

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import MeshChanges, RelayedBundle
from sim.network import Network
from sim.watcher import CrashKind
from tests.broker.mesh.messages import new_payloads


def crash_in_next_turn(network, name):
    """Make a device crash in its next turn, after it has sent frames and before the commit."""
    device = network.devices[name]
    device.crash, device.crash_before_commit = CrashKind.KILLED, True


@pytest.mark.parametrize("retained", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_origin_that_crashed_before_commit_gets_its_message_back_and_keeps_order(seed, retained):
    network = Network("abc", [("a", "b"), ("b", "c")], seed)
    network.run(5_000)
    network.publish("a", "t0", b"0", qos=1, retained=retained)
    crash_in_next_turn(network, "a")
    network.publish("a", "t1", b"1", qos=1, retained=retained)
    network.run(500)
    assert network.devices["a"].mesh is None
    assert new_payloads(network, "b") == new_payloads(network, "c") == [b"0", b"1"]
    network.restart("a")
    network.run(1_000)
    assert b"1" in network.payloads("a")
    for payload in (b"2", b"3"):
        network.publish("a", "t" + payload.decode(), payload, qos=1, retained=retained)
    network.run(3_000)
    assert new_payloads(network, "b") == new_payloads(network, "c") == [b"0", b"1", b"2", b"3"]
    assert network.retained("a") == network.retained("b") == network.retained("c")
    assert not any(device.gaps for device in network.devices.values())


@pytest.mark.parametrize("seed", range(4))
def test_origin_that_crashed_before_commit_may_publish_before_it_has_a_link(seed):
    network = Network("abc", [("a", "b"), ("b", "c")], seed)
    network.run(5_000)
    crash_in_next_turn(network, "a")
    network.publish("a", "t", b"1", qos=1)
    network.run(500)
    network.boot("a")
    network.publish("a", "t", b"2", qos=1)
    network.connect(("a", "b"))
    network.publish("a", "t", b"3", qos=1)
    network.run(3_000)
    assert new_payloads(network, "b") == new_payloads(network, "c") == [b"1", b"2", b"3"]
    assert not any(device.gaps for device in network.devices.values())


@pytest.mark.parametrize("seed", range(4))
def test_relay_that_crashed_before_commit_delivers_each_message_once(seed):
    network = Network("ahc", [("a", "h"), ("h", "c")], seed)
    network.run(5_000)
    network.publish("a", "t", b"0", qos=1)
    network.run(500)
    network.publish("a", "t", b"1", qos=1)
    while not network.path("a", "h").queue:
        network.run(0.1)
    network.run_until(network.path("a", "h").queue[0][0] - 1)
    crash_in_next_turn(network, "h")
    network.run(500)
    assert network.devices["h"].mesh is None
    network.restart("h")
    network.run(5_000)
    assert new_payloads(network, "h") == new_payloads(network, "c") == [b"0", b"1"]
    assert not any(device.gaps for device in network.devices.values())


def test_uncommitted_stamps_are_not_reused_with_wrong_wall_clock():
    network = Network("ab", [("a", "b")])
    network.run(5_000)
    network.set_wall_clock("a", skew_ms=-53 * 365 * 24 * 3600 * 1000, synchronised=False)
    network.publish("a", "t", b"0", qos=1)
    crash_in_next_turn(network, "a")
    forgotten = network.publish("a", "mode", b"old", qos=1, retained=True)
    network.run(500)
    network.boot("a")
    assert network.publish("a", "mode", b"new", qos=1, retained=True) > forgotten
    network.connect(("a", "b"))
    network.run(3_000)
    assert network.retained("a")["mode"] == network.retained("b")["mode"] == b"new"


def test_only_incarnation_and_relayed_bundles_are_committed_before_frames_are_sent():
    mesh = Network("a", []).devices["a"].running
    for changes, are_first in (
        (MeshChanges(incarnation=3), True),
        (MeshChanges(relayed=[RelayedBundle(b"head", b"body", 0)]), True),
        (MeshChanges(passed={("a", 3): (1, 1)}, clock_bound=7), False),
    ):
        mesh._state.changes = changes
        mesh.finish_bundles(0)
        assert mesh.must_store_before_sending is are_first


def test_message_at_qos_2_is_stored_before_it_is_sent():
    """Its client sends it again if the device has forgotten it, and the others would get it twice."""
    network = Network("ab", [("a", "b")])
    network.run(5_000)
    crash_in_next_turn(network, "a")
    network.publish("a", "t", b"1", qos=2)
    network.run(500)
    assert new_payloads(network, "b") == [b"1"]
    assert len(network.devices["a"].disk.boot().own) == 1


def test_program_can_have_a_turn_at_qos_1_stored_before_it_is_sent():
    mesh = Network("a", []).devices["a"].running
    for is_asked in False, True, False:
        mesh.publish("t", b"1", 0, Policy(qos=1))
        if is_asked:
            mesh.store_before_sending()
        mesh.finish_bundles(0)
        assert mesh.must_store_before_sending is is_asked
        mesh.take_changes()


@pytest.mark.slow
def test_counters_add_up_over_several_lost_starts():
    network = Network("ab", [("a", "b")])
    mesh = network.devices["a"].running
    for starts in 1, 2:
        network.publish("a", "t", b"x", qos=1)
        network.run(70_000)
        mesh._control_handler._start.on_lost_start(10 * starts, {})
        counters = mesh.statistics().counters
        assert counters["incarnation_raised"] == counters["messages_stranded"] == starts
