"""Limits of unicast, and neighbours that send false or invalid records."""

from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy, Source
from flockmq_broker.mesh.events import DeliveryEvent, MeshFullError, ProtocolViolation
from flockmq_broker.mesh.limits import (
    DUPLICATE_WINDOW,
    MS,
    ROUTES_MAX,
    UNICAST_ALL_BYTES_MAX,
    UNICAST_BYTES_MAX,
    UNICAST_FLIGHTS_MAX,
    UNICAST_HOPS_MAX,
    UNICAST_LIFETIME_MAX_MS,
    UNICAST_RELAYED_MAX,
    UNICAST_RETRIES_MAX,
    UNICAST_SENDERS_MAX,
)
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import Ack, NoRoute, encode_control
from sim.graphs import ring
from sim.publishing import grouped
from tests.broker.mesh.unicast import (
    answers,
    events,
    in_flight,
    mesh_linked_to,
    network_with_routes,
    new_mesh,
    publish_from_all,
    receive_records,
    received,
    send_unicast,
    unicast_record,
    with_damaged_body,
)

# Limits.


@pytest.mark.parametrize(
    "options",
    [
        {"lifetime_ms": 0, "to": "b"},
        {"lifetime_ms": UNICAST_LIFETIME_MAX_MS + 1, "to": "b"},
        {"lifetime_ms": 1, "to": "b", "retained": True},
        {"lifetime_ms": 1, "to": "b" * 33},
    ],
)
def test_invalid_unicast_options_raise_value_error(options):
    with pytest.raises(ValueError, match=r"unicast|device"):
        new_mesh().publish("t", b"", 0, **grouped(**options))


def test_limit_of_bundles_in_flight_applies_per_destination():
    mesh = mesh_linked_to("b")
    for _ in range(UNICAST_FLIGHTS_MAX):
        mesh.publish("t", b"", 0, Policy(lifetime_ms=1_000, to="c"))
        mesh.finish_bundles(0)
    with pytest.raises(MeshFullError, match="messages to c are unacknowledged"):
        mesh.publish("t", b"", 0, Policy(lifetime_ms=1_000, to="c"))
    mesh.publish("t", b"", 0, Policy(lifetime_ms=1_000, to="d"))
    mesh.finish_bundles(0)
    assert mesh.statistics().flights == UNICAST_FLIGHTS_MAX + 1
    mesh.handle_timer(1_000 * MS)
    assert mesh.statistics().flights == 0
    assert mesh._state.flights.size_bytes == 0
    mesh.publish("t", b"", 1_000 * MS, Policy(lifetime_ms=1_000, to="c"))


def test_limit_of_bytes_in_flight_refuses_messages_and_leaves_no_state():
    mesh = mesh_linked_to("b")

    def fill(destinations):
        taken = 0
        try:
            for to in destinations:
                mesh.publish("t", bytes(100_000), 0, Policy(lifetime_ms=1_000, to=to))
                taken += 100_000
        except MeshFullError:
            pass
        return taken

    assert UNICAST_BYTES_MAX * 0.8 < fill(["c"] * 100) <= UNICAST_BYTES_MAX
    before = fill(f"d{number}" for number in range(1_000))
    assert before < UNICAST_ALL_BYTES_MAX
    assert len(mesh._state.flights._destinations) == before // 100_000 + 1


def test_properties_count_towards_the_size_of_a_bundle():
    network = network_with_routes("ab", [("a", "b")])
    payloads = [b"%d" % number for number in range(50)]
    for payload in payloads:
        network.devices["a"].running.publish(
            "t",
            payload,
            network.now_ns,
            Policy(lifetime_ms=10_000, to="b"),
            Source(properties=bytes(16 * 1024)),
        )
    network.turn("a")
    network.run(1_000)
    assert sorted(received(network, "b")) == sorted(payloads)
    assert network.devices["b"].violations == []


def test_numbers_in_flight_stay_within_the_duplicate_window():
    mesh = mesh_linked_to("b")
    mesh.publish("t", b"first", 0, Policy(lifetime_ms=100_000, to="b"))
    mesh.finish_bundles(0)
    for number in range(2, DUPLICATE_WINDOW + 1):
        mesh.publish("t", b"", 0, Policy(lifetime_ms=1_000, to="b"))
        mesh.finish_bundles(0)
        receive_records(mesh, "b", encode_control(Ack("a", 1, "b", number, expired=False, hops=1)))
    assert mesh.statistics().flights == 1
    with pytest.raises(MeshFullError, match="messages to b are unacknowledged"):
        mesh.publish("t", b"", 0, Policy(lifetime_ms=1_000, to="b"))


def test_numbers_of_a_forgotten_destination_are_not_reused(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.tables.unicast_in_flight.UNICAST_DESTINATIONS_MAX", 2)
    mesh = mesh_linked_to("b")
    numbers = {}
    for turn in range(30):
        to = "cdef"[turn % 4]
        mesh.publish("t", b"", turn, Policy(lifetime_ms=1_000, to=to))
        (flight,) = mesh._state.flights.opened
        assert flight.number not in numbers.setdefault(to, set())
        numbers[to].add(flight.number)
        mesh.finish_bundles(turn)
        mesh._state.flights.remove(flight)
        assert len(mesh._state.flights._destinations) <= 2


def test_retransmitted_bundle_is_queued_once():
    mesh = mesh_linked_to("b")
    mesh.publish("t", bytes(1_000), 0, Policy(lifetime_ms=60_000, to="b"))
    mesh.finish_bundles(0)
    for second in range(1, 30):
        mesh.handle_timer(second * 1_000 * MS)
    assert mesh._state.peers["b"].outbox.count == 1


# False records.


@pytest.mark.slow
def test_tables_of_relays_and_destinations_are_limited(monkeypatch):
    mesh = mesh_linked_to("b", "c")
    for number in range(UNICAST_SENDERS_MAX + 50):
        receive_records(mesh, "b", unicast_record(f"o{number}", "a", 1))
    assert len(mesh._unicast._windows) == UNICAST_SENDERS_MAX
    for number in range(1, UNICAST_RELAYED_MAX + 50):
        receive_records(mesh, "b", unicast_record("o", "c", number))
    assert len(mesh._unicast._relayed) == UNICAST_RELAYED_MAX
    monkeypatch.setattr("flockmq_broker.mesh.link.routes.ROUTES_MAX", len(mesh._state.routes))
    receive_records(mesh, "b", unicast_record("another", "a", 1))
    assert len(mesh._state.routes) <= ROUTES_MAX
    assert mesh._state.routes.next_hops("another") == ["b"]


def test_forged_high_number_does_not_hide_a_loss():
    mesh = mesh_linked_to("b")
    receive_records(mesh, "b", unicast_record("o", "a", 2**63 - 1), unicast_record("o", "a", 1))
    assert [ack.number for ack in answers(mesh, "b")] == [2**63 - 1]
    assert mesh.statistics().counters["unicast_stale"] == 1


@pytest.mark.parametrize(
    "record",
    [
        unicast_record("o", "a", 1, retained=True),
        unicast_record("o", "a", 1, lifetime_ms=0),
        unicast_record("o", "a", 1, lifetime_ms=UNICAST_LIFETIME_MAX_MS + 1),
        unicast_record("o", "a", 1, flags=0),
        with_damaged_body(unicast_record("o", "a", 1)),
        frame.encode_record(frame.BUNDLE, unicast_record("o", "a", 1)[5:]),
        encode_control(Ack("", 1, "a", 1, expired=False, hops=1)),
        encode_control(Ack("o", 1, "a" * 33, 1, expired=False, hops=1)),
        encode_control(Ack("o", 1, "a", 2**63, expired=False, hops=1)),
        encode_control(NoRoute("o", 0, "a", 1, retry=False)),
        frame.encode_record(frame.UNICAST, b""),
        frame.encode_record(frame.NO_ROUTE, b"\x91\x01"),
    ],
    ids=range(12),
)
def test_invalid_unicast_record_is_reported_and_dropped(record):
    mesh = mesh_linked_to("b")
    receive_records(mesh, "b", record)
    assert len(events(mesh, ProtocolViolation)) == 1
    assert answers(mesh, "b") == []
    assert not mesh._unicast._windows or not any(w.has(1) for w in mesh._unicast._windows.values())


def test_damaged_body_is_not_acknowledged_and_the_next_copy_is_accepted():
    mesh = mesh_linked_to("b")
    receive_records(mesh, "b", with_damaged_body(unicast_record("o", "a", 1)))
    assert len(events(mesh, ProtocolViolation)) == 1
    assert answers(mesh, "b") == []
    receive_records(mesh, "b", unicast_record("o", "a", 1))
    assert len(events(mesh, DeliveryEvent)) == 1
    assert [answer.expired for answer in answers(mesh, "b")] == [False]


def test_bundle_with_this_device_as_origin_is_returned():
    mesh = mesh_linked_to("b", "c")
    for number in range(100):
        receive_records(
            mesh, "b", unicast_record("a", "c", number + 1), unicast_record("a", "a", number + 1)
        )
    assert mesh.statistics().counters["unicast_looped"] == 200
    assert events(mesh, DeliveryEvent) == []
    assert answers(mesh, "c") == []
    assert {answer.retry for answer in answers(mesh, "b")} == {False}


def test_endless_retry_answers_are_followed_a_limited_number_of_times():
    mesh = mesh_linked_to("b")
    mesh.publish("t", b"x", 0, Policy(lifetime_ms=100_000, to="z"))
    mesh.finish_bundles(0)
    sends = 0
    for _ in range(100):
        sends += len(mesh.frames_to_send("b", 1 << 20, 0))
        receive_records(mesh, "b", encode_control(NoRoute("a", 1, "z", 1, retry=True)))
    assert sends == UNICAST_RETRIES_MAX + 1
    assert mesh.statistics().flights == 1


def test_answers_about_unknown_bundles_change_nothing():
    mesh = mesh_linked_to("b", "c")
    mesh.publish("t", b"x", 0, Policy(lifetime_ms=1_000, to="b"))
    mesh.finish_bundles(0)
    receive_records(
        mesh,
        "c",
        encode_control(Ack("a", 2, "b", 1, expired=False, hops=1)),
        encode_control(Ack("a", 1, "b", 2, expired=True, hops=1)),
        encode_control(Ack("o", 1, "b", 2, expired=True, hops=1)),
        encode_control(Ack("b", 1, "a", 2, expired=False, hops=-9)),
        encode_control(Ack("b", 1, "a", 2, expired=False, hops=UNICAST_HOPS_MAX)),
        encode_control(NoRoute("a", 1, "b", 1, retry=False)),
        encode_control(NoRoute("o", 1, "b", 1, retry=False)),
    )
    assert mesh.statistics().flights == 1
    assert answers(mesh, "c") == []
    assert len(answers(mesh, "b")) == 0


class UnreliableRelay:
    """Makes a device drop, repeat and replay unicast records, and send NO_ROUTE for no reason."""

    def __init__(self, mesh, random):
        self._original = mesh.frames_to_send
        self._random = random
        self._seen = []
        mesh.frames_to_send = self.frames_to_send

    def frames_to_send(self, peer, budget_bytes, now_ns):
        altered = []
        for data in self._original(peer, budget_bytes, now_ns):
            records = []
            for kind, body in frame.decode_frame(data):
                copies = 1
                if kind in (frame.UNICAST, frame.NO_ROUTE):
                    self._seen.append((kind, body))
                    copies = self._random.choice([0, 0, 1, 1, 2, 3])
                records += [frame.encode_record(kind, body)] * copies
            if self._seen:
                kind, body = self._random.choice(self._seen)
                records.append(frame.encode_record(kind, body))
                if kind == frame.UNICAST:
                    header = frame.decode_bundle(body, frame.UNICAST)[0]
                    retry = self._random.random() < 0.5
                    records.append(encode_control(NoRoute(*header.unicast_id, retry=retry)))
            altered.append(frame.encode_frame(records))
        return altered


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_unreliable_relay_causes_neither_duplicates_nor_silent_losses(seed):
    random = Random(seed)
    names = "abcdefgh"
    network = network_with_routes(names, ring(names), seed=seed)
    UnreliableRelay(network.devices["c"].mesh, random)
    UnreliableRelay(network.devices["f"].mesh, random)
    sent = {}
    for number in range(40):
        source, to = random.sample("abdegh", 2)
        payload = b"%d" % number
        sent[send_unicast(network, source, to, payload, deadline_ms=6_000)] = source, to, payload
        if number % 10 == 0:
            publish_from_all(network, 0)
        network.run(random.randrange(200))
    for _ in range(8):
        publish_from_all(network, 1_000)
    delivered = 0
    for clock, (source, to, payload) in sent.items():
        copies = received(network, to).count(payload)
        assert copies <= 1
        assert copies or [e for e in network.devices[source].undelivered if e.clock == clock]
        delivered += copies
    assert delivered >= 36
    assert [in_flight(network, name) for name in names] == [0] * 8
    for device in network.devices.values():
        assert len(device.mesh._unicast._relayed) < 200
