"""Messages that their origin may not publish are refused; everything else from it is delivered."""

import json

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.wire.control import Entries, Proofs
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.topics.contract import delivery_policy
from sim.network import Network
from sim.publishing import grouped
from tests.broker.mesh.tagged_fleet import CONTROL, TaggedFleet

BOTH = pytest.mark.parametrize("strength", list(TagStrength))

OWN = "flock/v1/town/obstacle/a/car"
OF_B = "flock/v1/town/obstacle/b/car"
COUNT_OF_B = "flock/v1/town/count/b/cars"
STATUS_OF_B = "flock/v1/town/status/b"


@pytest.fixture
def fleet(tmp_path):
    return TaggedFleet(tmp_path)


def publish(fleet, name, topic, payload, **options):
    """Publish with the options of the topic contract, without ending the turn."""
    policy = delivery_policy(topic, payload, 1, retained=options.pop("retained", False))
    options = {
        "qos": policy.qos,
        "retained": policy.retained,
        "priority": int(policy.priority),
        "rank": policy.rank,
    } | options
    return fleet.mesh(name).publish(topic, payload, fleet.network.now_ns, **grouped(**options))


def status(state, *, by, incarnation=1):
    fields = {"state": state, "by": by, "incarnation": incarnation, "refutation": 0}
    return json.dumps(fields).encode()


@BOTH
def test_forbidden_messages_are_skipped_and_the_rest_of_the_bundle_is_delivered(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    messages = [(OWN, b"1"), (OF_B, b"2"), ("home/lamp", b"3"), (OF_B, b"4"), (OWN, b"5")]
    for topic, payload in messages:
        publish(fleet, "a", topic, payload, priority=1)
    fleet.network.turn("a")
    fleet.network.run(50)
    publish(fleet, "a", OF_B, b"6", priority=1)
    fleet.network.turn("a")
    fleet.network.run(50)
    publish(fleet, "a", OWN, b"7", priority=1)
    fleet.network.turn("a")
    fleet.network.run(20_000)
    for name in "rb":
        assert fleet.received(name) == [(OWN, b"1"), ("home/lamp", b"3"), (OWN, b"5"), (OWN, b"7")]
        assert fleet.counter("messages_refused", name) == 3
        assert fleet.mesh(name).statistics().refused_messages == {"a": 3}
        assert fleet.mesh(name).statistics().last_refused_message == f"{OF_B} by a"
        assert not fleet.network.devices[name].gaps
    assert (
        fleet.newest_bundle("r", lane=3).header.position
        == fleet.newest_bundle("b", lane=3).header.position
    )
    assert not fleet.violations("b"), "the relay only passed it on"


@BOTH
def test_only_the_origin_that_signed_forbidden_messages_loses_its_link(tmp_path, strength):
    fleet = TaggedFleet(tmp_path, strength)
    for number in range(8):
        publish(fleet, "a", OF_B, b"%d" % number)
        fleet.network.turn("a")
        fleet.network.run(20)
    closed = [fleet.counter("links_closed", name) for name in "rb"]
    assert closed == ([1, 0] if strength is TagStrength.SIGNED else [0, 0])
    assert not fleet.violations("b")
    fleet.network.run(3_000)
    publish(fleet, "a", OWN, b"own")
    fleet.network.turn("a")
    fleet.network.run(3_000)
    assert fleet.received() == [(OWN, b"own")]


def test_device_may_report_another_only_as_lost(fleet):
    """Bundles on control lanes are signed even under `mac`."""
    publish(fleet, "b", STATUS_OF_B, status("up", by="b"))
    fleet.network.turn("b")
    fleet.network.run(200)
    for state, by, options in (
        ("up", "b", {}),
        ("up", "a", {}),
        ("lost", "r", {}),
        ("lost", "a", {"rank": 2**60}),
    ):
        publish(fleet, "a", STATUS_OF_B, status(state, by=by, incarnation=9), **options)
        fleet.network.turn("a")
        fleet.network.run(50)
    for name in "rb":
        held = fleet.network.retained(name)[STATUS_OF_B]
        assert held == status("up", by="b")
        assert fleet.mesh(name).statistics().refused_messages == {"a": 4}
    assert fleet.violations("r") == [f"it may not publish on {STATUS_OF_B!r}"] * 4
    publish(fleet, "r", STATUS_OF_B, status("lost", by="r"))
    fleet.network.turn("r")
    fleet.network.run(200)
    assert {fleet.network.retained(name)[STATUS_OF_B] for name in "rb"} == {status("lost", by="r")}


def test_deletion_of_another_devices_value_is_refused(fleet):
    publish(fleet, "b", COUNT_OF_B, b"5")
    fleet.network.turn("b")
    fleet.network.run(200)
    publish(fleet, "a", COUNT_OF_B, b"")
    fleet.network.turn("a")
    fleet.network.run(20_000)
    assert [fleet.network.retained(name)[COUNT_OF_B] for name in "rb"] == [b"5", b"5"]
    assert fleet.mesh("r").retained.hash == fleet.mesh("b").retained.hash


def test_refused_heartbeat_from_the_future_does_not_suppress_the_real_one(fleet):
    """Otherwise all later heartbeats would count as superseded."""
    beat = "flock/v1/town/heartbeat/b"
    fleet.network.set_wall_clock("a", skew_ms=400, synchronised=True)
    publish(fleet, "a", beat, b"false")
    fleet.network.turn("a")
    fleet.network.run(100)
    publish(fleet, "b", beat, b"true")
    fleet.network.turn("b")
    fleet.network.run(100)
    assert fleet.received("r") == [(beat, b"true")]
    assert fleet.counter("messages_refused", "r") == 1


def test_unicast_in_another_devices_name_is_acknowledged_but_not_delivered(fleet):
    forged, own = (f"flock/v1/town/call/b/door/{who}/1" for who in "ra")
    fleet.network.publish("a", forged, b"open", to="b", lifetime_ms=1_000)
    fleet.network.publish("a", own, b"open", to="b", lifetime_ms=1_000)
    fleet.network.run(3_000)
    assert fleet.received() == [(own, b"open")]
    assert fleet.counter("messages_refused") == 1
    assert not fleet.network.devices["a"].undelivered


def test_forbidden_message_that_waited_behind_a_gap_is_refused(fleet):
    publish(fleet, "a", OWN, b"1")
    fleet.network.turn("a")
    fleet.network.run(200)
    late, early = (
        fleet.forge(
            fleet.newest_bundle(lane=3),
            payload,
            fleet.authenticators["a"],
            topic=topic,
            sequence=sequence,
            lane=3,
        )
        for payload, topic, sequence in ((b"3", OF_B, 3), (b"2", OWN, 2))
    )
    fleet.send_bundle(*late)
    fleet.send_bundle(*early)
    fleet.network.run(100)
    assert fleet.received() == [(OWN, b"1"), (OWN, b"2")]
    assert fleet.mesh()._state.streams.reliable["a", 3].position[1] == 3
    assert fleet.counter("messages_refused") == 1


# Retained values from neighbours and from the store.


def test_incarnation_is_not_raised_beyond_the_limit(fleet):
    """The device continues as after a boot, and no message is lost or repeated."""
    publish(fleet, "b", "t", b"before")
    fleet.network.turn("b")
    fleet.network.run(50)
    mesh = fleet.mesh("b")
    publish(fleet, "b", "t", b"meanwhile")
    for incarnation in (2**31, 2**31, 5, 2**31 + 1, 2**32):
        mesh.raise_incarnation_above(incarnation)
        fleet.network.turn("b")
        assert mesh.incarnation == 2**31 + 1
    publish(fleet, "b", "t", b"after")
    fleet.network.turn("b")
    fleet.network.run(5_000)
    expected = [("t", payload) for payload in (b"before", b"meanwhile", b"after")]
    assert fleet.received("a") == expected
    assert not fleet.network.devices["a"].gaps
    fleet.network.kill("b")
    fleet.network.restart("b")
    assert fleet.mesh("b").incarnation > 2**31 + 1


@pytest.mark.parametrize("beside", [[], [("home/lamp", b"on")]])
def test_what_a_first_identity_forbids_is_dropped_and_blamed_on_nobody(fleet, beside):
    secured = set("b")
    fleet.network = network = Network(
        "ab",
        [("a", "b")],
        make_authenticator=lambda name: fleet.make_authenticator(name) if name in secured else None,
    )
    network.kill("b")
    network.run(4_000)
    for topic, payload in [(COUNT_OF_B, b"9"), *beside]:
        fleet.mesh("a").publish(
            topic, payload, network.now_ns, Policy(qos=1, retained=topic == COUNT_OF_B)
        )
    network.turn("a")
    network.run(1_000)
    network.kill("a")
    secured.add("a")
    for name in "ab":
        network.restart(name)
    network.run(4_000)
    fleet.mesh("a").publish("later", b"1", network.now_ns, Policy(qos=1))
    network.turn("a")
    network.run(4_000)
    assert fleet.received() == [*beside, ("later", b"1")]
    for name in "ab":
        assert not fleet.mesh(name).statistics().refused_messages
        assert not fleet.violations(name)
        assert not network.retained(name)


def test_forbidden_retained_value_from_neighbour_is_refused(fleet):
    clock = fleet.mesh("a").clock(fleet.network.now_ns)
    fleet.send_control(
        Entries([(COUNT_OF_B, b"9", 1, 0, clock, "a"), ("any", b"x", 1, 0, clock, "a")])
    )
    assert fleet.network.retained("b") == {"any": b"x"}
    assert fleet.mesh().statistics().refused_messages == {"a": 1}
    assert not fleet.violations()


@pytest.mark.parametrize(("state", "allowed"), [("up", False), ("lost", True)])
def test_proof_does_not_allow_a_forbidden_retained_value(fleet, state, allowed):
    publish(fleet, "a", CONTROL, status("up", by="a"))
    fleet.network.turn("a")
    fleet.network.run(200)
    payload = status(state, by="a")
    rank = delivery_policy(STATUS_OF_B, payload, 1, retained=True).rank
    proof = fleet.forge(
        fleet.newest_bundle(lane=1),
        payload,
        fleet.authenticators["a"],
        topic=STATUS_OF_B,
        retained=True,
        rank=rank,
    )
    fleet.send_control(Proofs([(STATUS_OF_B, *proof)]))
    assert fleet.network.retained("b").get(STATUS_OF_B) == (payload if allowed else None)
    assert fleet.mesh().statistics().refused_messages == ({} if allowed else {"a": 1})
    assert not fleet.violations()


@pytest.mark.slow
def test_forbidden_values_from_before_identities_do_not_keep_maps_different(tmp_path):
    fleet = TaggedFleet(tmp_path)
    network = fleet.network
    for name in "arb":
        network.kill(name)
    make_authenticator, network._make_authenticator = network._make_authenticator, None
    for name in "arb":
        network.restart(name)
    network.run(2_000)
    network.partition([("a", "r")])  # a keeps a bundle that no neighbour has
    network.publish("a", COUNT_OF_B, b"7", qos=1, retained=True)
    network.publish("r", COUNT_OF_B, b"8", qos=1, retained=True)
    network.publish("b", "any", b"x", qos=1, retained=True)
    network.run(2_000)
    assert network.retained("b") == {COUNT_OF_B: b"8", "any": b"x"}
    for name in "arb":
        network.kill(name)
    network._make_authenticator = make_authenticator
    network.cut.clear()
    for name in "arb":
        network.restart(name)
    network.run(10_000)
    for name in "arb":
        assert network.retained(name) == {"any": b"x"}
        assert len({fleet.mesh(other).retained.hash for other in "arb"}) == 1
        assert not network.devices[name].gaps
    for name in "arb":
        network.kill(name)
        network.restart(name)
        assert not fleet.counter("messages_refused", name) or name == "a"


# Limits.


def test_permission_cache_and_refusal_counters_are_bounded(fleet, monkeypatch):
    monkeypatch.setattr("flockmq_broker.security.acl.permissions.CACHED_TOPICS_MAX", 10)
    monkeypatch.setattr("flockmq_broker.mesh.tables.refused_messages.REFUSED_ORIGINS_MAX", 1)
    for name in "arb":
        for number in range(25):
            publish(fleet, name, f"flock/v1/town/obstacle/{name}/{number}", b"x")
            publish(fleet, name, f"flock/v1/town/obstacle/other/{number}", b"x")
            fleet.network.turn(name)
    fleet.network.run(500)
    permissions = fleet.authenticators["b"]._permissions
    assert sum(map(len, permissions._allowed_topics.values())) <= 10
    assert len({topic for topic, _ in fleet.received() if "/other/" not in topic}) == 75
    refused = fleet.mesh().statistics().refused_messages
    assert len(refused) == 2
    assert refused["other devices"] == 25
