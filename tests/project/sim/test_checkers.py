"""Checkers find violations in small networks, where no chance is involved."""

from itertools import pairwise

import pytest

from sim.checkers.delivery import DeliveryChecker
from sim.checkers.evictions import EvictionWatcher
from sim.checkers.retained import RetainedChecker
from sim.faults.plants import PLANTS, planted
from sim.ledger import Ledger
from sim.network import Network
from sim.runs.workload import Workload

HOUR_MS = 3_600_000


class CheckedRow:
    """Devices in a row, with clocks an hour behind and checkers that watch them."""

    def __init__(self, names):
        edges = list(pairwise(names))
        network = self.network = Network(
            names, edges, clocks=dict.fromkeys(names, (-HOUR_MS, False))
        )
        ledger, evictions = Ledger(), EvictionWatcher(network)
        self.delivery = DeliveryChecker(ledger, evictions)
        self.retained = RetainedChecker(network, evictions)
        self.workload = Workload(network, ledger, 0, rate=1)
        network.watchers += [ledger, evictions, self.delivery, self.retained]
        for name in names:
            for watcher in network.watchers:
                watcher.booted(network.now_ns, name)
        network.run(4_000)

    def publish(self, name, size_bytes=10):
        """Publish a new value of the topic; a negative size deletes it."""
        self.workload.publish(name, "t", size_bytes, qos=1, retained=True)
        self.network.turn(name)

    def learn_time(self, name):
        """Synchronise a device's clock."""
        self.network.set_wall_clock(name, skew_ms=0, synchronised=True)
        self.network.turn(name)


def test_maps_differ_until_corrected_stamps_have_arrived():
    fleet = CheckedRow("ab")
    assert fleet.retained.differing("ab") == []
    fleet.network.partition([("a", "b")])
    fleet.publish("a")
    fleet.learn_time("a")
    assert fleet.retained.differing("ab") == ["b"]
    fleet.retained.expect("ab")
    fleet.network.heal()
    fleet.network.run(5_000)
    fleet.retained.finish("ab")
    assert fleet.retained.violations == []


@pytest.mark.parametrize("plant", [None, PLANTS["corrected-as-news"]])
def test_repeated_delivery_of_a_corrected_value_is_a_violation(plant):
    fleet = CheckedRow("ab")
    fleet.network.partition([("a", "b")])
    fleet.publish("a")
    fleet.learn_time("a")
    with planted(plant):
        fleet.network.heal()
        fleet.network.run(5_000)
    assert bool(fleet.delivery.violations) is (plant is not None)


def test_deleted_value_is_not_delivered_again_when_its_origin_learns_the_time():
    """The device that deleted it crashes before it learns the time, and cannot correct the deletion."""
    fleet = CheckedRow("abc")
    fleet.publish("a")
    fleet.network.run(100)
    fleet.network.partition([("a", "b")])
    fleet.publish("c", -1)
    fleet.network.run(100)
    fleet.network.kill("c")
    fleet.learn_time("a")
    fleet.network.heal()
    fleet.network.run(5_000)
    assert fleet.network.payloads("b")[1:] == [b""]
    assert fleet.delivery.violations == []


@pytest.mark.parametrize("plant", [None, PLANTS["requests-ignored"]])
def test_missed_messages_arrive_unless_requests_are_ignored(plant):
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    network.partition([("a", "b")])
    network.publish("a", "t", b"1", qos=1)
    with planted(plant):
        network.heal()
        network.run(5_000)
    assert (network.payloads("b") == [b"1"]) is (plant is None)
