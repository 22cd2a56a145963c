"""The state has the certificates that its signed values need, whatever becomes of the identity folder."""

import ssl

import pytest

from flockmq_broker.security.signing import signers
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import WALL_MS, Network
from tests.broker.security.identity.fleet import FleetIdentities

NAMES = "office", "door", "gate", "new"


@pytest.fixture
def fleet(tmp_path):
    identities = FleetIdentities(tmp_path, now_ms=WALL_MS)
    for name in NAMES:
        identities.join(name)
    return identities


def certificates(fleet, *names):
    known = (fleet.seals(name, TagStrength.MAC).signers for name in names)
    return {each.own_number: each.get(each.own_number).der for each in known}


@pytest.mark.slow_cases
@pytest.mark.parametrize("tags", [TagStrength.MAC, TagStrength.SIGNED])
@pytest.mark.parametrize("holder", ["door", "gate"], ids=["killed", "renamed"])
def test_new_board_gets_the_values_of_absent_devices(fleet, tags, holder):
    network = Network(
        NAMES, [("office", "door")], make_authenticator=lambda name: fleet.seals(name, tags)
    )
    topics = {name: f"flock/v1/town/status/{name}" for name in ("office", "door")}
    for name, topic in topics.items():
        network.publish(name, topic, b"up", qos=1, retained=True, priority=0)
    network.run(3_000)
    for name in "office", "door", "gate":
        network.kill(name)
    network.devices[holder].disk = network.devices["door"].disk
    network.boot(holder)
    network.edges = [(holder, "new")]
    network.connect((holder, "new"))
    network.run(15_000)
    assert network.retained("new") == dict.fromkeys(topics.values(), b"up")


def test_certificates_from_the_file_of_an_earlier_release_are_stored_once(fleet):
    both = certificates(fleet, "door", "office")
    text = "".join(ssl.DER_cert_to_PEM_cert(each) for each in both.values())
    (fleet._folder("door") / signers.SIGNERS_FILE).write_text(text)
    for stored, unstored in ({}, both), (both, {}):
        door = fleet.seals("door", TagStrength.MAC)
        door.restore_certificates(stored)
        assert door.take_unstored_certificates() == unstored
        assert door.take_unstored_certificates() == {}


def test_damaged_and_evicted_certificates_are_deleted(fleet, monkeypatch):
    monkeypatch.setattr(signers, "SIGNERS_MAX", 2)
    door = fleet.seals("door", TagStrength.MAC)
    door.restore_certificates(certificates(fleet, "door", "office") | {7: b"damaged"})
    assert door.take_unstored_certificates() == {7: None}
    gate, office = certificates(fleet, "gate"), certificates(fleet, "office")
    door.add_certificate(*gate.values())
    assert door.take_unstored_certificates() == gate | dict.fromkeys(office)


def test_stored_certificate_names_a_revoked_device(fleet):
    door, office = (fleet.seals(name, TagStrength.MAC) for name in ("door", "office"))
    revoked = {office.signers.get(office.signers.own_number).serial}
    door._revoked = lambda: revoked
    assert not door.revoked_devices()
    door.restore_certificates(certificates(fleet, "office"))
    assert door.revoked_devices() == {"office"}
