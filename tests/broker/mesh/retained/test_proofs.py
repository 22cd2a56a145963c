"""Retained values that neighbours send without the stream, and the bundles that prove them."""

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.retained_map.retained_map import Proof, RetainedEntry, RetainedMap
from flockmq_broker.mesh.wire.bundle import Message, encode_body
from flockmq_broker.mesh.wire.control import Entries, Proofs
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.security.signing.strength import TagStrength
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet

BOTH = pytest.mark.parametrize("strength", list(TagStrength))


@pytest.fixture
def fleet(tmp_path):
    return TaggedFleet(tmp_path)


def boot_newcomer(fleet):
    """Boot b without stored state, while a is off and the log of r is empty."""
    network = fleet.network
    for name in "ab":
        network.kill(name)
    network.kill("r")
    network.restart("r")
    network.devices["b"].disk = type(network.devices["b"].disk)()
    network.devices["b"].received.clear()
    network.run(1_000)
    network.boot("b")
    network.connect(("b", "r"))
    network.run(10_000)


@BOTH
def test_control_value_reaches_a_newcomer_with_its_proof(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    fleet.network.publish("a", CONTROL, b"up", qos=1, retained=True, priority=0, rank=7)
    fleet.network.publish("a", "any", b"thing", qos=1, retained=True)
    fleet.network.run(1_000)
    boot_newcomer(fleet)
    assert fleet.network.retained("b") == {CONTROL: b"up", "any": b"thing"}
    assert fleet.counter("reconciled") == 2
    assert not fleet.violations()
    assert not fleet.counter("retained_unproven")
    boot_newcomer(fleet)  # r restarts again and sends the values from its disk
    assert fleet.network.retained("b") == {CONTROL: b"up", "any": b"thing"}


def test_deletion_is_accepted_with_its_proof(fleet):
    fleet.network.publish("a", CONTROL, b"up", qos=1, retained=True, priority=0)
    fleet.network.run(500)
    fleet.network.partition([("r", "b")])
    fleet.network.publish("a", CONTROL, b"", qos=1, retained=True, priority=0)
    fleet.network.run(500)
    fleet.network.kill("a")
    fleet.network.kill("r")
    fleet.network.restart("r")
    fleet.network.heal()
    fleet.network.run(5_000)
    assert fleet.network.retained("b") == {}


def test_control_value_without_proof_is_dropped(fleet):
    model = "flock/v1/town/model/forecast"
    clock = fleet.mesh("a").clock(fleet.network.now_ns)
    fleet.send_control(
        Entries([(model, b"bad", 1, 2**53 - 1, clock, "a"), ("any", b"x", 1, 0, clock, "a")])
    )
    assert fleet.network.retained("b") == {"any": b"x"}
    assert fleet.counter("retained_unproven") == 1
    assert not fleet.violations(), "the neighbour may have values from an earlier release"


@pytest.mark.parametrize("fault", ["body", "origin", "lane", "topic", "untagged", "garbage"])
def test_invalid_proof_is_a_bad_frame(fleet, fault):
    fleet.network.publish("a", CONTROL, b"up", qos=1, priority=0)
    fleet.network.publish("r", CONTROL.replace("/a", "/r"), b"seen", qos=1, priority=0)
    fleet.network.run(200)
    origin, relay = fleet.authenticators["a"], fleet.authenticators["r"]
    retained = {"topic": CONTROL, "retained": True}
    head, body = {
        "body": lambda: fleet.forge(fleet.newest_bundle(lane=1), b"down", origin, **retained),
        "origin": lambda: fleet.forge(fleet.newest_bundle(lane=1), b"down", relay, **retained),
        "lane": lambda: fleet.forge(
            fleet.newest_bundle(lane=1), b"down", relay, lane=5, **retained
        ),
        "topic": lambda: fleet.forge(
            fleet.newest_bundle(lane=1), b"down", origin, topic="x", retained=True
        ),
        "untagged": lambda: fleet.forge(fleet.newest_bundle(lane=1), b"down", **retained),
        "garbage": lambda: (b"head", b"body"),
    }[fault]()
    if fault == "body":
        body = body[:-1] + b"N"
    fleet.send_control(Proofs([(CONTROL, head, body)]))
    assert len(fleet.violations()) == 1
    assert fleet.network.retained("b") == {}


def test_proof_waits_for_the_certificate_of_its_origin(fleet):
    fleet.network.publish("a", "t", b"x", qos=1)
    fleet.network.run(200)
    head, body = fleet.forge(
        fleet.newest_bundle(),
        b"up",
        fleet.authenticators["a"],
        lane=1,
        sequence=1,
        topic=CONTROL,
        retained=True,
    )
    authenticator = fleet.authenticators["a"]
    fleet.authenticators["r"].add_certificate(
        authenticator.certificate(next(iter(authenticator.signers)))
    )
    fleet.send_control(Proofs([(CONTROL, head, body)]))
    assert fleet.network.retained("b") == {}
    fleet.network.run(100)
    assert fleet.network.retained("b") == {CONTROL: b"up"}


# With signed bundles, every value needs its proof.


@pytest.fixture
def signed_fleet(tmp_path):
    return TaggedFleet(tmp_path, TagStrength.SIGNED)


def test_unproven_value_is_dropped_if_everything_is_signed(signed_fleet):
    clock = signed_fleet.mesh("a").clock(signed_fleet.network.now_ns)
    signed_fleet.send_control(Entries([("any", b"x", 1, 0, clock, "a")]))
    assert signed_fleet.network.retained("b") == {}
    assert signed_fleet.counter("retained_unproven") == 1


def test_mac_does_not_stop_a_relay_from_inventing_ordinary_values(
    fleet,
):
    """This is a documented limit of `mac`."""
    clock = fleet.mesh("a").clock(fleet.network.now_ns)
    fleet.send_control(Entries([("flock/v1/town/count/a/cars", b"9", 1, 0, clock, "a")]))
    assert fleet.network.retained("b") == {"flock/v1/town/count/a/cars": b"9"}


@pytest.mark.parametrize("by", ["relay", "mac"])
def test_relay_cannot_forge_a_proof_if_everything_is_signed(signed_fleet, by):
    signed_fleet.network.publish("a", "t", b"x", qos=1)
    signed_fleet.network.publish("r", "t", b"y", qos=1)
    signed_fleet.network.run(200)
    strength = TagStrength.SIGNED if by == "relay" else TagStrength.MAC
    authenticator = signed_fleet.make_authenticator("r", strength)
    stored = signed_fleet.newest_bundle()
    forged = signed_fleet.forge(stored, b"9", authenticator, topic="any", retained=True)
    signed_fleet.send_control(Proofs([("any", *forged)]))
    assert signed_fleet.network.retained("b") == {}
    assert len(signed_fleet.violations()) == 1


@pytest.mark.slow
@pytest.mark.long_cases
@BOTH
@pytest.mark.parametrize("qos", [0, 1])
def test_values_published_in_one_turn_have_separate_proofs(tmp_path, strength, qos):
    fleet = TaggedFleet(tmp_path, strength)
    values = {f"any/{number:03}": b"%d" % number for number in range(300)}
    for topic, payload in values.items():
        fleet.mesh("a").publish(
            topic, payload, fleet.network.now_ns, Policy(qos=qos, retained=True)
        )
        fleet.mesh("a").publish("t", payload, fleet.network.now_ns, Policy(qos=qos))
    fleet.network.turn("a")
    fleet.network.run(10_000)
    assert fleet.network.retained("b") == values
    assert [row[3] for row in fleet.network.devices["b"].received if row[2] == "t"][-1] == b"299"
    boot_newcomer(fleet)
    assert fleet.network.retained("b") == values
    assert not fleet.violations()
    held = fleet.mesh().retained
    proofs = [held.proof(topic) for topic in values]
    if strength is TagStrength.MAC:
        assert proofs == [None] * 300
    else:
        assert max(len(proof.head) + len(proof.body) for proof in proofs) < 300


def test_known_version_is_not_verified_again_and_keeps_its_proof(signed_fleet, monkeypatch):
    signed_fleet.network.publish("a", "any", b"x", qos=1, retained=True)
    signed_fleet.network.run(500)
    proof = signed_fleet.mesh().retained.proof("any")
    checked = []
    monkeypatch.setattr(
        signed_fleet.authenticators["b"], "check_tag", lambda *bundle: checked.append(bundle)
    )
    forged = signed_fleet.forge(
        signed_fleet.newest_bundle(),
        b"9",
        signed_fleet.authenticators["r"],
        topic="any",
        retained=True,
    )
    signed_fleet.send_control(Proofs([("any", *proof)] * 50 + [("any", *forged)] * 50))
    assert checked == []
    assert signed_fleet.mesh().retained.proof("any") == proof
    assert signed_fleet.network.retained("b") == {"any": b"x"}


def test_bundle_with_several_messages_is_not_stored_as_proof(signed_fleet):
    """A proof would otherwise be larger than its value. Origins put such values into bundles of their own."""
    signed_fleet.network.publish("a", "any", b"x", qos=1, retained=True)
    signed_fleet.network.run(500)
    held = signed_fleet.newest_bundle()
    message = Message(held.header.clock, 3, 0, 0, "any", b"y")
    body, _ = encode_body([message, Message(message.clock, 3, 0, 0, "other", b"y")])
    header = held.header._replace(
        sequence=2, messages=2, body_bytes=len(body), tag_kind=0, tag=b"", clock=message.clock + 1
    )
    signed_fleet.send_bundle(with_tag(header, body, signed_fleet.authenticators["a"])[1], body)
    assert signed_fleet.network.retained("b") == {"any": b"x", "other": b"y"}
    assert signed_fleet.mesh().retained.proof("other") is None


def test_stored_proofs_are_limited_in_bytes(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.retained_map.retained_map.PROOFS_BYTES_MAX", 100)
    held, control = RetainedMap(), "flock/v1/s/certificate/a"
    for number in range(20):
        held.merge(f"t{number}", RetainedEntry(0, 1, "a", b"x", 1))
        assert held.prove(f"t{number}", (0, 1, "a"), Proof(b"0123456789", b"0123456789"))
        assert not held.prove(f"t{number}", (0, 2, "a"), Proof(b"", b""))
    assert [number for number in range(20) if held.proof(f"t{number}")] == [15, 16, 17, 18, 19]
    held.merge("t19", RetainedEntry(0, 2, "a", b"y", 1))
    held.drop("t18")
    assert [number for number in range(20) if held.proof(f"t{number}")] == [15, 16, 17]
    held.merge(control, RetainedEntry(0, 1, "a", b"x", 1))
    assert held.prove(control, (0, 1, "a"), Proof(bytes(50), bytes(50)))
    held.merge("t20", RetainedEntry(0, 1, "a", b"x", 1))
    assert held.prove("t20", (0, 1, "a"), Proof(bytes(50), bytes(50)))
    assert held.proof(control) is not None
    assert held._proofs[1].size_bytes == 100


def test_each_of_the_signed_values_of_one_turn_has_its_proof(tmp_path):
    fleet = TaggedFleet(tmp_path, TagStrength.SIGNED)
    for topic in "xy":
        fleet.mesh("a").publish(topic, b"1", fleet.network.now_ns, Policy(qos=1, retained=True))
    fleet.network.turn("a")
    fleet.network.run(100)
    assert all(fleet.mesh("b").retained.proof(topic) for topic in "xy")


def test_each_unproven_value_is_counted(signed_fleet):
    clock = signed_fleet.mesh("a").clock(signed_fleet.network.now_ns)
    signed_fleet.send_control(Entries([(topic, b"x", 1, 0, clock, "a") for topic in "tu"]))
    assert signed_fleet.counter("retained_unproven") == 2
