"""Messages that are too long for one bundle, in a row of three devices."""

import msgspec
import pytest

from flockmq_broker.mesh.clocks.clock import LARGE_MARK
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.lifecycle import incarnations
from flockmq_broker.mesh.limits import (
    LARGE_MESSAGE_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    VALUE_REQUESTS_MAX,
)
from flockmq_broker.mesh.tables import log
from flockmq_broker.mesh.wire.bundle import InvalidBundleError, Message, MessageWithProperties
from flockmq_broker.mesh.wire.pieces import (
    PIECES_MAX,
    PIECES_TOPIC,
    cut,
    join,
    read_digest,
    read_piece,
)
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import Network
from sim.publishing import grouped
from tests.broker.mesh.tagged_fleet import TaggedFleet

LARGE = bytes(range(256)) * (LARGE_MESSAGE_BYTES_MAX // 256)
OTHER = LARGE[::-1]
LESS = LARGE[: MESSAGE_BYTES_MAX + 1]
EXPIRES_IN_20_S = b"\x02\0\0\0\x14"


def row(**options):
    network = Network("abc", [("a", "b"), ("b", "c")], **options)
    network.run(4_000)
    return network


def payloads(network, name, topic="t"):
    """Return what a device has delivered as news on a topic."""
    return [
        payload
        for _, _, on, payload, rebuild in network.devices[name].received
        if on == topic and not rebuild
    ]


def counter(network, name, counter):
    return network.devices[name].running.statistics().counters.get(counter, 0)


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1, 2])
def test_large_message_arrives_once_and_in_order(qos):
    network = row()
    for payload in (LARGE, b"small", LESS):
        network.publish("a", "t", payload, qos=qos)
        network.run(300)
    for name in "abc":
        assert payloads(network, name) == [LARGE, b"small", LESS]


@pytest.mark.slow
@pytest.mark.parametrize(("age_ms", "first"), [(1_000, "small"), (4_000, "large")])
def test_retained_value_overtakes_a_large_message_while_devices_join(age_ms, first):
    """They compare their maps at once then. Its bundle is not delivered again, and other messages keep their order."""
    network = Network("abc", [("a", "b"), ("b", "c")], latency_ms=(150, 150))
    network.run(age_ms)
    network.publish("a", "large", LARGE, qos=1)
    network.publish("a", "small", b"value", qos=1, retained=True)
    network.publish("a", "last", b"", qos=1)
    network.run(3_000)
    topics = [topic for _, _, topic, _, _ in network.devices["c"].received]
    assert sorted(topics) == ["large", "last", "small"]
    assert (topics[0], topics[-1]) == (first, "last")
    assert counter(network, "c", "reconciled") == (first == "small")


@pytest.mark.slow
def test_large_message_arrives_over_links_that_lose_and_reorder_frames():
    network = row(loss=0.2, reorder=True)
    sent = [LARGE, OTHER, LESS]
    for payload in sent:
        network.publish("a", "t", payload, qos=1)
    network.run(20_000)
    assert payloads(network, "c") == sent


@pytest.mark.slow_cases
@pytest.mark.parametrize("crashing", ["a", "b", "c"])
def test_large_message_survives_a_device_that_restarts_in_between(crashing):
    network = row()
    network.publish("a", "t", b"before", qos=1)
    network.run(500)
    network.publish("a", "t", LARGE, qos=1)
    origin = network.devices["a"].running._state.origin
    while origin.full or not 3 < len(network.devices["c"].running._state.log) < 15:
        network.run(0.1)
    network.kill(crashing)
    network.run(500)
    network.restart(crashing)
    network.run(5_000)
    network.publish("a", "t", b"after", qos=1)
    network.run(1_000)
    assert payloads(network, "c") == [b"before", LARGE, b"after"]
    assert not network.devices["c"].gaps


@pytest.mark.slow
@pytest.mark.parametrize("is_first_minute", [True, False])
def test_large_message_survives_a_new_incarnation_in_its_middle(is_first_minute):
    """A device that has lost its disk takes one as soon as a neighbour's digest shows that it must."""
    network = row()
    a, b = (network.devices[name].running for name in "ab")
    network.publish("a", "t", LARGE, qos=1)
    stream = ("a", 5)
    while incarnations._replicated_upto(a._state, stream)[1] < 5:
        b._state.peers["a"].progress.schedule_digest()
        network.run(0.1)
    assert incarnations._replicated_upto(a._state, stream)[1] < PIECES_MAX
    a._state.rebuild.is_active = is_first_minute
    a._control_handler._start.on_lost_start(a.incarnation, {})
    network.publish("a", "t", b"after", qos=1)
    network.run(5_000)
    for name in "abc":
        assert payloads(network, name) == [LARGE, b"after"]
        assert not network.devices[name].gaps


def test_message_expires_with_its_pieces():
    network = row()
    network.kill("c")
    for lifetime_ms, payload in ((5_000, LARGE), (60_000, OTHER)):
        network.publish("a", "t", payload, qos=1, lifetime_ms=lifetime_ms)
    network.run(10_000)
    network.restart("c")
    network.run(2_000)
    assert payloads(network, "c") == [OTHER]


def test_properties_and_origin_of_a_retained_value_arrive_with_it():
    network = row()
    network.publish("a", "t", LARGE, qos=1, retained=True, properties=EXPIRES_IN_20_S)
    network.run(1_000)
    entry = network.devices["a"].running.retained.get("t")
    assert network.devices["c"].running.retained.get("t") == entry
    network.run(25_000)
    assert network.retained("a") == network.retained("c") == {}


@pytest.mark.slow
@pytest.mark.parametrize("disk_lost", [False, True])
def test_device_that_was_away_gets_the_retained_values_from_its_neighbour(disk_lost):
    network = row()
    network.publish("a", "t", b"old", qos=1, retained=True)
    network.run(1_000)
    network.kill("c", disk_lost=disk_lost)
    for number in range(3):
        network.publish("a", f"t/{number}", LARGE, qos=1, retained=True)
    network.publish("a", "t", OTHER, qos=0, retained=True)
    network.run(1_000)
    for name in "ab":  # the log of b is empty then
        network.kill(name)
    network.restart("b")
    network.restart("c")
    network.run(10_000)
    values = {"t": OTHER, "t/0": LARGE, "t/1": LARGE, "t/2": LARGE}
    assert network.retained("c") == values
    assert payloads(network, "c")[-1] == OTHER
    network.kill("c")
    network.restart("c")
    assert network.retained("c") == values, "they are on its disk"


@pytest.mark.slow_cases
@pytest.mark.parametrize("after", [OTHER, LESS, b"small", b""])
def test_newer_value_replaces_a_large_one_everywhere(after):
    network = row()
    network.publish("a", "t", LARGE, qos=1, retained=True)
    network.publish("b", "t", after, qos=1, retained=True)  # while the pieces are on their way
    network.run(5_000)
    network.publish("a", "end", b"x", qos=1, retained=True)
    network.run(1_000)
    values = {name: network.retained(name) for name in "abc"}
    assert values["a"] == values["b"] == values["c"]
    assert payloads(network, "c")[-1] == values["c"].get("t", b"")
    network.publish("c", "t", after, qos=1, retained=True)
    network.run(1_000)
    for name in "abc":
        assert network.retained(name).get("t", b"") == after


@pytest.mark.slow
def test_message_whose_pieces_have_left_the_log_is_requested_if_it_is_retained(monkeypatch):
    network = row()
    monkeypatch.setattr(log, "LOG_BYTES_MAX", 200_000)
    network.publish("a", "t", LARGE, qos=1)
    network.publish("a", "r", LARGE, qos=1, retained=True)
    network.run(10_000)
    assert payloads(network, "c") == []
    assert network.retained("c") == {"r": LARGE}
    assert counter(network, "c", "large_incomplete") == 2
    first, second = network.devices["c"].gaps  # so a gateway does not report them as sent
    assert (first.origin, first.after, first.upto) == ("a", (0, 0), second.after)


@pytest.mark.slow
def test_requests_for_a_value_that_no_device_has_end_in_a_pause():
    network = row()
    network.publish("a", "t", b"", qos=1, retained=True)
    network.run(500)
    mesh = network.devices["b"].running
    placeholder = Message(mesh.clock(network.now_ns) | LARGE_MARK, 3, 0, 0, "t", b"")
    mesh._merger.retain("a", placeholder, 0, 0, reconciled=True)
    network.run(40_000)
    asked = counter(network, "b", "values_requested")
    assert asked == VALUE_REQUESTS_MAX
    network.run(40_000)
    assert counter(network, "b", "values_requested") == asked
    network.run(60_000)
    assert counter(network, "b", "values_requested") == 2 * asked


def test_messages_that_others_must_not_wait_behind_cannot_be_large():
    network = row()
    mesh, now_ns = network.devices["a"].running, network.now_ns
    for options in ({"priority": 1}, {"priority": 0}, {"to": "b", "lifetime_ms": 1_000}):
        with pytest.raises(MeshFullError, match="262144"):
            mesh.publish("t", LESS, now_ns, **grouped(qos=1, **options))
    with pytest.raises(MeshFullError, match="1048576"):
        mesh.publish("t", LARGE + b"x", now_ns)
    mesh.publish("local/t", LARGE, now_ns, Policy(local=True))


def test_unrequested_pieces_are_dropped():
    network = row()
    for payload in cut(Message(1, 3, 0, 0, "t", LARGE)):
        network.publish("a", PIECES_TOPIC, payload, qos=1, to="c", lifetime_ms=1_000)
    network.run(1_000)
    assert not network.devices["c"].received
    assert counter(network, "c", "pieces_unrequested") == PIECES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("strength", list(TagStrength))
def test_large_value_reaches_a_newcomer_of_a_fleet_with_identities(tmp_path, strength):
    network = TaggedFleet(tmp_path, strength).network
    network.publish("a", "t", LARGE, qos=1, retained=True)
    network.run(2_000)
    assert network.retained("b") == {"t": LARGE}
    network.kill("a")
    network.kill("b", disk_lost=True)
    network.kill("r")
    network.restart("r")
    network.restart("b")
    network.run(10_000)
    assert network.retained("b") == {"t": LARGE}


@pytest.mark.slow
def test_signed_value_that_began_again_in_a_new_incarnation_matches_its_proof(tmp_path):
    network = TaggedFleet(tmp_path, TagStrength.SIGNED).network
    mesh = network.devices["a"].running
    network.publish("a", "t", LESS, qos=1, retained=True, properties=EXPIRES_IN_20_S)
    assert not payloads(network, "a"), "only its first pieces are finished"
    mesh.raise_incarnation_above(mesh.incarnation)
    network.run(500)
    network.kill("a")
    network.kill("b", disk_lost=True)
    network.kill("r")  # its log has the pieces, which need no proof
    network.restart("r")
    network.restart("b")
    network.run(5_000)
    assert network.retained("b") == {"t": LESS}


@pytest.mark.slow
def test_large_value_that_does_not_match_its_proof_is_refused(tmp_path):
    network = TaggedFleet(tmp_path, TagStrength.SIGNED).network
    network.publish("a", "t", LARGE, qos=1, retained=True)
    network.run(2_000)
    network.kill("a")
    network.kill("b", disk_lost=True)
    network.kill("r")  # its log has the pieces
    network.restart("r")
    held = network.devices["r"].running.retained
    held._entries["t"] = held._entries["t"]._replace(payload=OTHER)
    network.restart("b")
    network.run(10_000)
    assert network.retained("b") == {}


@pytest.mark.slow
def test_wrong_value_is_not_requested_again_at_once_and_does_not_hold_up_others(tmp_path):
    network = TaggedFleet(tmp_path, TagStrength.SIGNED).network
    for topic in "tu":
        network.publish("a", topic, LARGE, qos=1, retained=True)
        network.run(1_000)
    network.kill("a")
    network.kill("b", disk_lost=True)
    network.kill("r")
    network.restart("r")
    held = network.devices["r"].running.retained
    held._entries["t"] = held._entries["t"]._replace(payload=OTHER)
    network.restart("b")
    network.run(10_000)
    assert network.retained("b") == {"u": LARGE}
    assert counter(network, "r", "values_sent") < 10


def test_digest_of_another_type_counts_as_none():
    fields = [1, 3, 0, 0, "t", b"", b""]
    assert read_digest(msgspec.msgpack.encode([[*fields, b"digest"]]), compressed=False)
    assert not read_digest(msgspec.msgpack.encode([[*fields, 5]]), compressed=False)


def test_pieces_join_only_to_the_message_that_was_cut():
    message = MessageWithProperties(7, 3, 1_000, 2, "t", LARGE, EXPIRES_IN_20_S)
    pieces = [read_piece(payload) for payload in cut(message)]
    assert join(pieces) == message
    invalid = [
        pieces[1:],
        pieces[::-1],
        [*pieces[:-1], pieces[0]],
        [read_piece(payload) for payload in cut(Message(1, 3, 0, 0, "local/t", LARGE))],
        [read_piece(payload) for payload in cut(Message(1, 3, 0, 0, "a/#", LARGE))],
        [read_piece(payload) for payload in cut(Message(1, 3, 0, 0, "t", LARGE + b"x"))],
        [read_piece(payload) for payload in cut(Message(1, 6, 0, 0, "t", LARGE))],
    ]
    for some in invalid:
        with pytest.raises(InvalidBundleError):
            join(some)
    for payload in (b"", b"\0\0\0\1", b"\0\1\0\1x", b"\0\0\0\xffx"):
        with pytest.raises(InvalidBundleError):
            read_piece(payload)
