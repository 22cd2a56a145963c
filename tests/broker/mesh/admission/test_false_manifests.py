"""A device publishes model manifests that no operator has signed. No retained map accepts them."""

import json

import pytest

from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.model_envelope import write_envelope
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.topics.contract import COUNTER_MAX, delivery_policy
from sim.network import WALL_MS
from sim.publishing import grouped
from tests.agent.models.manifests import manifest
from tests.broker.mesh.tagged_fleet import TaggedFleet

TOPIC = "flock/v1/town/model/forecast"


@pytest.fixture
def fleet(tmp_path):
    return TaggedFleet(tmp_path)


@pytest.fixture
def key(fleet):
    return ModelKey(fleet.identities.join("desk", Role.OPERATOR), WALL_MS + 1_000)


def encoded_manifest(**changes):
    fields = {"made_ms": WALL_MS + 1_000, "expires_ms": WALL_MS + 86_400_000} | changes
    return encode_manifest(manifest(**fields))


def publish(fleet, name, payload, **changes):
    """Publish on the manifest's topic, without the checks that a device's node makes."""
    policy = delivery_policy(TOPIC, payload, 1, retained=True)
    options = {"qos": 1, "retained": True, "priority": 0, "rank": policy.rank} | changes
    fleet.mesh(name).publish(TOPIC, payload, fleet.network.now_ns, **grouped(**options))
    fleet.network.turn(name)
    fleet.network.run(5_000)


def retained_manifest(fleet, name="b"):
    entry = fleet.mesh(name).retained.get(TOPIC)
    return None if entry is None else entry.payload


def revoke(fleet, name, serials):
    """Make a device use this revocation list."""
    authenticator = fleet.authenticators[name]
    authenticator._revoked = authenticator.models._revoked = lambda: serials


def test_signed_manifest_reaches_all_devices(fleet, key):
    signed = key.sign(encoded_manifest(counter=3))
    publish(fleet, "a", signed)
    assert retained_manifest(fleet, "r") == retained_manifest(fleet) == signed


@pytest.mark.slow
def test_unsigned_value_does_not_replace_signed_one(fleet, key):
    """Neither a high counter nor a high rank helps. A deletion is unsigned too."""
    signed = key.sign(encoded_manifest(counter=3))
    publish(fleet, "a", signed)
    altered = json.loads(signed)
    altered["manifest"]["counter"] = COUNTER_MAX
    invalid = [
        (write_envelope(encoded_manifest(counter=COUNTER_MAX)), {}),
        (json.dumps(altered).encode(), {}),
        (signed, {"rank": COUNTER_MAX}),
        (key.sign(encoded_manifest(counter=4, name="other")), {"rank": 4}),
        (b"nonsense", {"rank": COUNTER_MAX}),
        (b"", {}),
    ]
    for number, (payload, changes) in enumerate(invalid, 1):
        publish(fleet, "a", payload, **changes)
        assert retained_manifest(fleet, "r") == retained_manifest(fleet) == signed
        assert fleet.counter("messages_refused", "r") >= number
    newer = key.sign(encoded_manifest(counter=4))
    publish(fleet, "b", newer)
    assert retained_manifest(fleet, "r") == newer


@pytest.mark.slow
def test_relay_passes_signed_manifest_to_device_that_was_disconnected(fleet, key):
    fleet.network.partition([("b", "r")])
    fleet.network.run(5_000)
    publish(fleet, "a", key.sign(encoded_manifest(counter=3)))
    assert retained_manifest(fleet) is None
    fleet.network.heal()
    fleet.network.run(30_000)
    assert retained_manifest(fleet) is not None
    assert retained_manifest(fleet) == retained_manifest(fleet, "a")


@pytest.mark.slow
def test_manifest_of_revoked_operator_is_dropped_and_replaced_by_any_other(fleet, key):
    """This holds even for the highest counter, and if a neighbour does not know of the revocation yet."""
    other = ModelKey(fleet.identities.join("lab", Role.OPERATOR), WALL_MS + 1_000)
    signed = key.sign(encoded_manifest(counter=COUNTER_MAX))
    publish(fleet, "a", signed)
    revoked = frozenset({fleet.authenticators["b"].models.verify(TOPIC, signed).serial})
    for name in "rb":
        revoke(fleet, name, revoked)
        fleet.network.run(5_000)
    assert retained_manifest(fleet, "a") == signed
    assert retained_manifest(fleet, "r") is retained_manifest(fleet) is None
    assert (TOPIC, b"") in fleet.received()
    assert not fleet.mesh().statistics().refused_messages, "its neighbour has sent nothing wrong"
    publish(fleet, "b", other.sign(encoded_manifest(counter=4)))
    assert retained_manifest(fleet, "r") == retained_manifest(fleet) != signed
    revoke(fleet, "a", revoked)
    fleet.network.run(30_000)
    assert retained_manifest(fleet, "a") == retained_manifest(fleet)
