"""Devices that boot while their disk cannot be written: they take part, and later boots lose and repeat nothing."""

import pytest

from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from sim.network import Network

TRIANGLE = [("a", "b"), ("a", "c"), ("b", "c")]


def reboot(network, name, *, full):
    """Restart a device, on a disk that can be written or not."""
    network.kill(name)
    network.devices[name].disk.full = full
    network.restart(name)
    network.run(3_000)


def publish(network, *payloads, **options):
    for payload in payloads:
        network.publish("a", f"t/{payload.decode()}", payload, qos=1, **options)


def news(network, name):
    return network.payloads(name, rebuild=False)


def test_what_was_acknowledged_before_arrives_once_and_later_messages_too():
    network = Network("abc", TRIANGLE)
    network.run(3_000)
    publish(network, b"1")
    network.run(1_000)
    for number in (2, 3, 4):
        reboot(network, "a", full=True)
        publish(network, b"%d" % number)
        network.run(1_000)
    reboot(network, "a", full=False)
    publish(network, b"5")
    network.run(3_000)
    for name in "bc":
        assert news(network, name) == [b"1", b"2", b"3", b"4", b"5"]
        assert network.devices[name].gaps == []


def test_message_that_no_neighbour_had_arrives_once_from_a_device_that_cannot_store():
    network = Network("abc", TRIANGLE)
    network.run(3_000)
    publish(network, b"0")
    network.run(1_000)
    reboot(network, "a", full=True)  # neighbours know the incarnation that the next boot takes, too
    publish(network, b"-")
    network.kill("a")
    network.devices["a"].disk.full = False
    network.boot("a")
    publish(network, b"1", b"2")
    network.kill("a")
    network.devices["a"].disk.full = True
    network.restart("a")
    network.run(3_000)
    publish(network, b"3")
    network.run(3_000)
    for name in "bc":
        assert [payload for payload in news(network, name) if payload != b"-"] == [
            b"0", b"1", b"2", b"3",
        ]  # fmt: skip
        assert network.devices[name].gaps == []


def test_next_stored_incarnation_is_higher_although_no_neighbour_knows_the_earlier_one():
    """Otherwise c would take the messages that b gets now for old ones."""
    network = Network("abc", TRIANGLE)
    network.run(3_000)
    network.partition([("a", "b"), ("b", "c")])
    reboot(network, "a", full=True)
    publish(network, b"1", b"2", b"3")
    network.run(1_000)
    network.heal()
    network.partition([("a", "c"), ("b", "c")])
    reboot(network, "a", full=False)
    publish(network, b"4")
    network.run(1_000)
    network.heal()
    network.run(5_000)
    assert news(network, "c") == [b"1", b"2", b"3", b"4"]
    assert b"4" in news(network, "b")


@pytest.mark.parametrize("full", [True, False])
def test_value_that_was_deleted_meanwhile_does_not_return(full):
    network = Network("abc", TRIANGLE)
    network.run(3_000)
    network.publish("a", "lamp", b"on", qos=1, retained=True)
    network.run(1_000)
    reboot(network, "a", full=True)
    network.publish("a", "lamp", b"", qos=1, retained=True)
    network.run(1_000)
    reboot(network, "a", full=full)
    network.run(5_000)
    assert [network.retained(name) for name in "abc"] == [{}, {}, {}]


def test_everything_is_stored_once_the_disk_can_be_written():
    network = Network("abc", TRIANGLE)
    network.run(3_000)
    reboot(network, "a", full=True)
    network.publish("a", "lamp", b"on", qos=1, retained=True)
    incarnation = network.devices["a"].running.incarnation
    network.devices["a"].disk.full = False
    publish(network, b"1")
    network.kill("a")
    network.boot("a")
    assert network.devices["a"].running.incarnation > incarnation
    assert network.retained("a") == {"lamp": b"on"}


def test_bundles_that_cannot_be_stored_are_limited_like_the_log(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.events.LOG_BYTES_MAX", 1_000)
    bundles = [OwnBundle(3, (1, number), b"", bytes(300)) for number in range(1, 9)]
    changes = MeshChanges(own=bundles.copy())
    changes.drop_oldest_bundles()
    assert changes.own == bundles[-3:]
    changes.drop_oldest_bundles()
    assert changes.own == bundles[-3:]
