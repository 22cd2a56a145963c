"""A large message is cut, stored and sent over several turns, in which others pass and devices may die."""

from random import Random

import pytest

from flockmq_broker.mesh.delivery.large_messages import without_unfinished
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import LARGE_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire.pieces import PIECES_MAX, seems_piece
from sim.network import WALL_MS, Network

LARGE = bytes(range(256)) * (LARGE_MESSAGE_BYTES_MAX // 256)


def row():
    network = Network("abc", [("a", "b"), ("b", "c")], latency_ms=(0.1, 0.2))
    network.run(4_000)
    return network


def new(network, name):
    """Return what a device has delivered as news."""
    return [payload for _, _, _, payload, rebuild in network.devices[name].received if not rebuild]


def pieces(network, name):
    """Return how many pieces a device holds for others."""
    return sum(
        seems_piece(stored.body) for stored in network.devices[name].running._state.log.all()
    )


def stored_pieces(network, name):
    return sum(seems_piece(own.body) for own in network.devices[name].disk._content.own.values())


def publish_half(network, **options):
    """Publish a large message, and return when half of its pieces exist, and some have reached the others."""
    network.publish("a", "t", LARGE, qos=1, **options)
    while pieces(network, "a") < PIECES_MAX // 2:
        network.run(0.1)
    assert 0 < pieces(network, "c") <= pieces(network, "a") < PIECES_MAX


def test_urgent_messages_pass_and_later_ones_of_its_lane_wait():
    network = row()
    publish_half(network)
    network.publish("a", "t", b"next", qos=1)
    network.publish("a", "t", b"urgent", qos=1, priority=1)
    assert new(network, "a") == [b"urgent"]
    network.run(1_000)
    for name in "abc":
        assert new(network, name) == [b"urgent", LARGE, b"next"]


@pytest.mark.parametrize("retained", [False, True])
def test_nothing_is_left_of_a_message_whose_origin_was_killed_in_between(retained):
    network = row()
    network.publish("a", "t", b"before", qos=1, retained=retained)
    network.run(100)
    publish_half(network, retained=retained)
    network.kill("a")
    network.run(100)
    network.restart("a")
    network.run(1_000)
    assert not stored_pieces(network, "a")
    network.publish("a", "t", b"after", qos=1, retained=retained)
    network.run(1_000)
    for name in "bc":
        assert new(network, name) == [b"before", b"after"]
    assert new(network, "a")[-1] == b"after"
    for name in "abc":
        assert not pieces(network, name)
        assert not network.devices[name].gaps
        assert network.retained(name) == ({"t": b"after"} if retained else {})


def test_message_begins_again_in_a_new_incarnation():
    """A device takes one when others report that it is lost."""
    network = row()
    publish_half(network)
    network.devices["a"].running.raise_incarnation_above(network.devices["a"].running.incarnation)
    network.publish("a", "t", b"next", qos=1)
    network.run(1_000)
    for name in "abc":
        assert new(network, name) == [LARGE, b"next"]
        assert pieces(network, name) == PIECES_MAX
        assert not network.devices[name].gaps


def test_newer_value_at_qos_0_replaces_a_large_one_that_it_overtakes():
    network = row()
    publish_half(network, retained=True)
    network.publish("a", "t", b"newer", retained=True)
    network.run(1_000)
    for name in "abc":
        assert new(network, name)[-1] == b"newer"
        assert network.retained(name) == {"t": b"newer"}


def test_deletion_by_another_device_ends_a_large_value_for_subscribers_here():
    network = row()
    publish_half(network, retained=True)
    network.publish("b", "t", b"", qos=1, retained=True, rank=1)
    network.run(1_000)
    assert new(network, "a") == new(network, "b") == [b""]
    assert network.retained("a") == network.retained("c") == {}


def test_device_that_stops_makes_no_pauses():
    network = row()
    mesh = network.devices["a"].running
    mesh.publish("t", LARGE, network.now_ns, Policy(qos=1))
    mesh.stop_pacing()
    turns = 1
    while mesh.finish_bundles(network.now_ns, turns):
        turns += 1
    assert pieces(network, "a") == PIECES_MAX
    assert turns > 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_origin_that_is_killed_again_and_again_loses_nothing_acknowledged(seed):
    network, random = row(), Random(seed)
    acknowledged, doubtful = set(), set()
    for number in range(12):
        payload = (b"%d " % number).ljust(random.choice((10, 300_000, LARGE_MESSAGE_BYTES_MAX)))
        network.publish("a", "t", payload, qos=1)
        network.run(random.choice((0.5, 8, 15, 40)))
        waiting = network.devices["a"].running._state.origin.full
        if not waiting:
            acknowledged |= set(range(number + 1)) - doubtful
        if random.random() < 0.4:
            doubtful |= set(range(number + 1)) - acknowledged
            network.kill("a")
            network.run(random.choice((1, 50, 500)))
            network.restart("a")
    network.run(10_000)
    acknowledged |= set(range(12)) - doubtful
    numbers = [int(payload) for payload in new(network, "c")]
    assert numbers == [int(payload) for payload in new(network, "b")]
    assert numbers == sorted(set(numbers)), "twice, or out of order"
    assert acknowledged <= set(numbers)
    assert not network.devices["c"].gaps


def test_stored_pieces_are_dropped_at_a_boot_unless_the_last_is_among_them():
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=WALL_MS)
    mesh.stop_pacing()
    mesh.publish("t", LARGE[: MESSAGE_BYTES_MAX + 1], 0, Policy(qos=1))
    while mesh.finish_bundles(0, 1):
        pass
    own = mesh.take_changes().own
    assert not any(without_unfinished(own[:count]) for count in range(len(own)))
    assert without_unfinished(own) == own != []
