"""MQTT 5 properties of retained values: they travel, and values expire on all devices."""

import pytest

from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import Network
from tests.broker.mesh.tagged_fleet import TaggedFleet

PLAIN = b"\x01\x01"


def expiry(seconds):
    return b"\x02" + seconds.to_bytes(4, "big")


def publish_expiring(network, topic, payload, seconds):
    network.publish(
        "a",
        topic,
        payload,
        qos=1,
        retained=True,
        properties=expiry(seconds),
        lifetime_ms=seconds * 1_000,
    )


def value(network, name, topic="t"):
    entry = network.devices[name].mesh.retained.get(topic)
    return None if entry is None else (entry.payload, entry.properties)


def hashes(network):
    return {device.mesh.retained.hash for device in network.devices.values()}


def test_reduced_expiry_is_rounded_up_and_keeps_other_properties():
    assert reduce_expiry(expiry(10) + PLAIN, 1) == expiry(10) + PLAIN
    assert reduce_expiry(expiry(10) + PLAIN, 9_001) == expiry(1) + PLAIN
    assert reduce_expiry(expiry(10), 99_000) == expiry(0)
    assert reduce_expiry(PLAIN, 5_000) == PLAIN
    assert (expiry_ms(PLAIN), expiry_ms(expiry(0)), expiry_ms(expiry(2))) == (0, 1, 2_000)


@pytest.mark.parametrize("seed", range(3))
def test_properties_of_retained_values_reach_live_and_late_devices(seed):
    network = Network("abc", [("a", "b")], seed)
    network.run(5_000)
    network.publish("a", "t", b"on", qos=1, retained=True, properties=PLAIN)
    network.run(2_000)
    assert value(network, "b") == (b"on", PLAIN)
    network.restart("b")
    assert value(network, "b") == (b"on", PLAIN)
    network.kill("a")
    network.connect(("b", "c"))
    network.run(60_000)
    assert value(network, "c") == (b"on", PLAIN)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_expired_value_is_deleted_everywhere_without_traffic_about_it(seed):
    network = Network("abc", [("a", "b"), ("b", "c")], seed, clocks={"c": (-40, True)})
    network.run(5_000)
    publish_expiring(network, "t", b"on", 30)
    network.publish("a", "stays", b"on", qos=1, retained=True, properties=PLAIN)
    network.run(25_000)
    assert {value(network, name) for name in "abc"} == {(b"on", expiry(30))}
    network.run(7_000)
    assert {value(network, name) for name in "abc"} == {(b"", b"")}
    assert {value(network, name, "stays") for name in "abc"} == {(b"on", PLAIN)}
    assert len(hashes(network)) == 1
    heard = [len(network.payloads(name)) for name in "abc"]
    network.restart("c")
    network.run(30_000)
    assert value(network, "c") == (b"", b"")
    assert [len(network.payloads(name)) for name in "ab"] == heard[:2]


def test_new_value_replaces_an_expired_one():
    network = Network("ab", [("a", "b")])
    network.run(5_000)
    publish_expiring(network, "t", b"1", 2)
    network.run(5_000)
    network.publish("b", "t", b"2", qos=1, retained=True)
    network.run(1_000)
    assert {value(network, name) for name in "ab"} == {(b"2", b"")}


def delivered(network, name):
    """Note from now on what a device delivers: payload, and how long ago it was published."""
    found = []

    class Watcher:
        def __getattr__(self, _):
            return lambda *_: None

        def delivered(self, now_ns, device, event):
            if device == name:
                made_ms = (now_ns - event.published_ns) // 10**6 if event.published_ns else None
                found.extend((message.payload, made_ms) for message in event.messages)

    network.watchers.append(Watcher())
    return found


@pytest.fixture
def signed(tmp_path):
    return TaggedFleet(tmp_path, TagStrength.SIGNED)


@pytest.mark.slow_cases
@pytest.mark.parametrize("strength", list(TagStrength))
def test_value_that_a_device_has_missed_is_delivered_with_its_age_or_not_at_all(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    network = fleet.network
    network.kill("b", disk_lost=True)
    for topic, seconds in (("t", 60), ("short", 20)):
        publish_expiring(network, topic, topic.encode(), seconds)
    network.run(17_900)
    network.kill("a")
    network.kill("r")
    network.restart("r")  # without a log, so values come from its map
    found = delivered(network, "b")
    network.run(2_099)
    network.restart("b")
    network.run(10_000)
    assert value(network, "b") == (b"t", expiry(60))
    assert value(network, "b", "short") == (b"", b"")
    [(payload, made_ms)] = found
    assert payload == b"t"
    assert 20_000 <= made_ms < 32_000
    assert fleet.mesh("b").retained.hash == fleet.mesh("r").retained.hash


@pytest.mark.slow
def test_signed_value_that_expires_reaches_a_device_that_has_missed_it(signed):
    network = signed.network
    network.kill("b", disk_lost=True)
    for topic, seconds in (("t", 60), ("short", 10)):
        publish_expiring(network, topic, b"on", seconds)
    network.run(20_000)
    network.kill("a")
    network.kill("r")
    network.restart("r")
    found = delivered(network, "b")
    network.restart("b")
    network.run(10_000)
    assert value(network, "b") == (b"on", expiry(60))
    assert [payload for payload, _ in found] == [b"on"]
    assert value(network, "b", "short") == (b"", b"")
    assert signed.mesh("b").retained.hash == signed.mesh("r").retained.hash
    assert not signed.violations()
    network.run(40_000)
    assert value(network, "b") == value(network, "r") == (b"", b"")


@pytest.mark.slow
@pytest.mark.parametrize("strength", list(TagStrength))
def test_value_keeps_properties_and_lifetime_when_its_clock_is_corrected(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    network = fleet.network
    network.partition([("a", "r")])
    network.kill("a", disk_lost=True)
    network.devices["a"].wall_skew_ms, network.devices["a"].synchronised = -3_600_000, False
    network.restart("a")
    network.run(1_000)
    properties = expiry(60) + PLAIN
    network.publish(
        "a", "t", b"on", qos=1, retained=True, properties=properties, lifetime_ms=60_000
    )
    network.run(20_000)
    network.heal()
    network.run(20_000)
    assert {value(network, name) for name in "arb"} == {(b"on", properties)}
    assert not fleet.violations("r")
    network.run(25_000)
    assert {value(network, name) for name in "arb"} == {(b"", b"")}


def test_expired_value_of_a_local_topic_leaves_nothing_behind():
    network = Network("a", [])
    network.run(1_000)
    options = {"qos": 1, "retained": True, "local": True, "properties": expiry(2)}
    for number in range(10):
        network.publish("a", f"local/{number}", b"x", **options)
    assert len(network.devices["a"].mesh.retained_local) == 10
    network.run(5_000)
    assert len(network.devices["a"].mesh.retained_local) == 0
