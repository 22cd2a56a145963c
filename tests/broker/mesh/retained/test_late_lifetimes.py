"""A wrong clock does not silently discard a retained value that arrives late.

In a row a - r - b, the device a writes the value while b is cut off.
"""

import pytest

from flockmq_broker.mesh.wire.control import Proofs
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.security.signing.strength import TagStrength
from tests.broker.mesh.tagged_fleet import TaggedFleet

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
NINE_YEARS_MS = 9 * 365 * DAY_MS
LARGE = bytes(300_000)


@pytest.fixture
def fleet(tmp_path):
    return TaggedFleet(tmp_path, TagStrength.SIGNED)


def set_clocks(network, **errors_ms):
    """Move all clocks a day forward, so that no device can tell that its own is behind."""
    for name in "arb":
        network.set_wall_clock(name, skew_ms=DAY_MS + errors_ms.get(name, 0), synchronised=True)


def send_heartbeats(network):
    for name in "arb":
        network.publish(name, "beat", b"1", lifetime_ms=3_000)
    network.run(100)


def write_behind_split(network, payload=b"open", *, seconds=60, qos=1):
    """Write the value, and let 20 s pass. At QoS 1 a log has it, and at QoS 0 only the maps do."""
    network.partition([("b", "r")])
    expiry = {"lifetime_ms": seconds * 1_000, "properties": with_expiry(seconds)}
    network.publish("a", "door", payload, qos=qos, retained=True, **expiry)
    network.run(20_000)


def holders(fleet):
    entries = {name: fleet.mesh(name).retained.get("door") for name in "rb"}
    return {name for name, entry in entries.items() if entry is not None and entry.payload}


def assert_expires_in_40_s(fleet):
    for wait_ms, expected in ((5_000, {"r", "b"}), (33_000, {"r", "b"}), (4_000, set())):
        fleet.network.run(wait_ms)
        assert holders(fleet) == expected
    assert [topic for topic, payload in fleet.received() if payload].count("door") == 1
    assert not fleet.violations()


@pytest.mark.slow
@pytest.mark.parametrize("qos", [1, 0])
def test_signed_value_keeps_its_remaining_lifetime(fleet, qos):
    send_heartbeats(fleet.network)
    write_behind_split(fleet.network, qos=qos)
    fleet.network.heal()
    assert_expires_in_40_s(fleet)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strength", "error_ms"),
    [(TagStrength.MAC, HOUR_MS), (TagStrength.MAC, -HOUR_MS), (TagStrength.SIGNED, 0)],
)
def test_requested_large_value_keeps_its_remaining_lifetime(tmp_path, strength, error_ms):
    fleet = TaggedFleet(tmp_path, strength)
    network = fleet.network
    set_clocks(network, b=error_ms)
    send_heartbeats(network)
    write_behind_split(network, LARGE)
    network.kill("a")
    network.kill("r")  # so that no log has the pieces
    network.restart("r")
    network.heal()
    assert_expires_in_40_s(fleet)
    assert fleet.counter("values_requested")


@pytest.mark.slow
@pytest.mark.parametrize("qos", [1, 0])
def test_value_that_looks_expired_is_reported_and_arrives_once_the_clock_is_set(fleet, qos):
    network = fleet.network
    set_clocks(network, b=NINE_YEARS_MS)
    write_behind_split(network, seconds=600, qos=qos)
    network.heal()
    network.run(70_000)
    assert holders(fleet) == {"r"}
    assert fleet.mesh("r").statistics().differing == {"b": ("door",)}
    set_clocks(network)
    network.run(20_000)
    assert holders(fleet) == {"r", "b"}


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("wait_ms", "stated_ms", "is_delivered"),
    [(45_000, [60_000], False), (0, [0], True), (0, [], True), (50_000, [], False)],
    ids=["replayed", "shortened", "earlier release", "expired at an earlier release"],
)
def test_stamp_overrules_a_false_or_missing_lifetime(fleet, wait_ms, stated_ms, is_delivered):
    send_heartbeats(fleet.network)
    write_behind_split(fleet.network, qos=0)
    proof = fleet.mesh("r").retained.proof("door")
    fleet.network.run(wait_ms)
    fleet.reconnect_until_hello()
    fleet.send_control(Proofs([("door", *proof)], stated_ms))
    assert (("door", b"open") in fleet.received()) is is_delivered


@pytest.mark.slow_cases
@pytest.mark.parametrize("error_ms", [0, 3_000, -3_000])
def test_every_missed_write_arrives_although_clocks_differ_a_little(fleet, error_ms):
    network, payloads = fleet.network, [b"open", b"ajar", b"shut"]
    set_clocks(network, b=error_ms)
    send_heartbeats(network)
    network.partition([("b", "r")])
    expiry = {"lifetime_ms": 600_000, "properties": with_expiry(600)}
    network.publish("a", "bell", b"rings", qos=1, **expiry)
    for payload in payloads:
        network.run(3_000)
        network.publish("a", "door", payload, qos=1, retained=True, **expiry)
    network.run(1_000)
    network.heal()
    network.run(5_000)
    assert [payload for topic, payload in fleet.received() if topic == "door"] == payloads
