"""Unicast on virtual time: routes, relays that crash, acknowledgements, and exactly-once delivery."""

from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import UndeliveredMessage
from flockmq_broker.mesh.limits import (
    DUPLICATE_WINDOW,
    MESSAGE_BYTES_MAX,
    MS,
    UNICAST_HOPS_MAX,
)
from flockmq_broker.mesh.tables.streams import SequenceWindow
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import NoRoute
from sim.graphs import line, ring
from sim.network import Network
from sim.path import PathConditions
from tests.broker.mesh.unicast import (
    answers,
    counter,
    failures,
    in_flight,
    mesh_linked_to,
    network_with_routes,
    publish_from_all,
    receive_records,
    received,
    send_unicast,
    unicast_record,
)

# Routes.


def test_message_reaches_only_its_destination():
    network = network_with_routes("abcde", line("abcde"))
    send_unicast(network, "a", "e", b"x")
    network.run(200)
    assert [received(network, name) for name in "abcde"] == [[], [], [], [], [b"x"]]
    assert [counter(network, name, "unicast_relayed") for name in "abcde"] == [0, 1, 1, 1, 0]
    assert counter(network, "a", "unicast_sent") == counter(network, "a", "unicast_acked") == 1
    assert in_flight(network, "a") == 0
    assert all(not device.mesh._unicast._relayed for device in network.devices.values())


def test_message_takes_the_path_on_which_bundles_of_the_destination_arrive_first():
    edges = [("a", "b"), ("b", "d"), ("a", "c"), ("c", "d")]
    network = network_with_routes("abcd", edges, latency_ms=(3, 3))
    routes = network.devices["a"].mesh._state.routes
    first = routes.next_hops("d")[0]
    send_unicast(network, "a", "d", b"x")
    network.run(200)
    assert set(routes.next_hops("d")) == {"b", "c"}
    assert counter(network, first, "unicast_relayed") == 1
    assert counter(network, ({"b", "c"} - {first}).pop(), "unicast_relayed") == 0


def test_neighbour_is_reached_directly():
    network = network_with_routes("abc", ring("abc"))
    network.devices["a"].mesh._state.routes.hops["c"] = ("b",)
    send_unicast(network, "a", "c", b"x")
    network.run(100)
    assert received(network, "c") == [b"x"]
    assert counter(network, "b", "unicast_relayed") == 0


def test_message_to_this_device_is_delivered_locally():
    network = network_with_routes("ab", line("ab"))
    send_unicast(network, "a", "a", b"x")
    assert received(network, "a") == [b"x"]
    assert counter(network, "a", "unicast_sent") == 0


def test_answer_reaches_a_device_that_has_never_published():
    network = Network("abc", line("abc"))
    network.run(2_000)
    network.publish("c", "here/c", b"")
    network.run(100)
    send_unicast(network, "a", "c", b"question")
    network.run(100)
    send_unicast(network, "c", "a", b"answer")
    network.run(100)
    assert received(network, "a") == [b"answer"]
    assert counter(network, "c", "unicast_turned_back") == 0


def test_messages_of_one_turn_share_a_bundle_by_destination_priority_and_lifetime():
    network = network_with_routes("abc", [("a", "b"), ("a", "c")])
    mesh = network.devices["a"].mesh
    for number in range(10):
        for to in "bc":
            mesh.publish("t", b"%d" % number, network.now_ns, Policy(lifetime_ms=1_000, to=to))
    mesh.publish("t", b"bulk", network.now_ns, Policy(lifetime_ms=1_000, to="b", priority=4))
    mesh.publish("t", b"long", network.now_ns, Policy(lifetime_ms=2_000, to="b"))
    network.turn("a")
    network.run(100)
    assert counter(network, "a", "unicast_sent") == 4
    assert sorted(received(network, "b")) == sorted(
        [b"%d" % n for n in range(10)] + [b"bulk", b"long"]
    )
    assert received(network, "c") == [b"%d" % number for number in range(10)]


def test_message_larger_than_a_frame_crosses_relays():
    network = network_with_routes("abcd", line("abcd"))
    payload = Random(1).randbytes(MESSAGE_BYTES_MAX)
    send_unicast(network, "a", "d", payload)
    network.run(300)
    assert received(network, "d") == [payload]


def test_bulk_unicast_is_sent_after_urgent_bundles():
    network = Network("ab", line("ab"))
    network.run(2_000)
    mesh = network.devices["a"].mesh
    for number in range(8):
        mesh.publish(
            "t",
            bytes(60_000),
            network.now_ns + number,
            Policy(lifetime_ms=9_000, to="b", priority=4),
        )
    mesh.finish_bundles(network.now_ns)
    mesh.publish("urgent", b"!", network.now_ns, Policy(qos=1, priority=1))
    mesh.finish_bundles(network.now_ns)
    first = mesh.frames_to_send("b", 1, network.now_ns)[0]
    kinds = [kind for kind, _ in frame.decode_frame(first)]
    assert kinds[0] == frame.BUNDLE


# Relays that crash, and routes that fail.


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_call_across_four_hops_survives_the_crash_of_a_relay(seed):
    names = "abcdefgh"
    network = network_with_routes(names, ring(names), seed=seed)
    forward, backward = (
        ("bcd", "hgf")
        if network.devices["a"].mesh._state.routes.next_hops("e")[0] == "b"
        else ("hgf", "bcd")
    )
    victim = forward[seed % 3]
    send_unicast(network, "a", "e", b"question", deadline_ms=5_000)
    network.run(4)  # it has reached the relays
    network.kill(victim)
    for _ in range(4):
        publish_from_all(network, 1_000)  # like a heartbeat, once a second
    assert received(network, "e") == [b"question"]
    send_unicast(network, "e", "a", b"answer", deadline_ms=5_000)
    for _ in range(4):
        publish_from_all(network, 1_000)
    assert received(network, "a") == [b"answer"]
    assert failures(network, "a") == failures(network, "e") == []
    relayed = [counter(network, name, "unicast_relayed") for name in backward]
    assert all(relayed), "the message took the other path"


@pytest.mark.parametrize("victim", "bcd")
def test_relay_that_silently_stops_is_bypassed(victim):
    names = "abcdefgh"
    network = network_with_routes(names, ring(names))
    routes = network.devices["a"].mesh._state.routes
    routes.hops["e"] = ("b", "h")
    stopped = network.devices[victim].mesh
    stopped.receive = lambda *_: None  # its links stay up for 2 s
    send_unicast(network, "a", "e", b"x", deadline_ms=3_000)
    network.run(1_500)
    assert received(network, "e") == [b"x"]
    assert counter(network, "a", "unicast_resent") >= 1


def test_relay_with_another_route_makes_the_origin_retry_at_once():
    network = network_with_routes(
        "abcde", [("a", "b"), ("b", "c"), ("b", "d"), ("c", "e"), ("d", "e")]
    )
    routes = network.devices["b"].mesh._state.routes
    routes.hops["e"] = ("c", "d")
    network.devices["c"].mesh._state.routes.hops.clear()
    network.disconnect(("c", "e"))
    network.cut.add(("c", "e"))
    send_unicast(network, "a", "e", b"x")
    network.run(90)  # sooner than any timer
    assert received(network, "e") == [b"x"]
    assert routes.next_hops("e") == ["d"]
    assert network.devices["a"].mesh._state.routes.next_hops("e") == ["b"]


def test_unknown_destination_is_unreachable_at_the_deadline():
    network = network_with_routes("abc", line("abc"))
    clock = send_unicast(network, "a", "nobody", b"x", deadline_ms=1_500)
    network.run(1_400)
    assert network.devices["a"].undelivered == []
    network.run(200)
    assert network.devices["a"].undelivered == [
        UndeliveredMessage("nobody", "t", clock, "unreachable")
    ]
    assert counter(network, "a", "unicast_unreachable") == 1
    assert in_flight(network, "a") == 0


def test_message_without_any_link_waits_until_its_deadline():
    network = network_with_routes("ab", line("ab"))
    network.partition([("a", "b")])
    send_unicast(network, "a", "b", b"lost", deadline_ms=1_000)
    send_unicast(network, "a", "b", b"found", deadline_ms=10_000)
    network.run(3_000)
    assert failures(network, "a") == ["unreachable"]
    network.heal()
    network.run(50)  # sooner than any timer
    assert received(network, "b") == [b"found"]
    assert counter(network, "a", "unicast_sent") == 1


def test_message_without_route_is_sent_when_the_destination_publishes():
    network = network_with_routes("abc", line("abc"))
    network.partition([("b", "c")])
    send_unicast(network, "a", "c", b"x")
    network.run(5_000)
    network.heal()
    network.run(50)
    sends = counter(network, "a", "unicast_resent")
    network.publish("c", "here/c", b"")
    network.run(50)
    assert received(network, "c") == [b"x"]
    assert counter(network, "a", "unicast_resent") <= sends + 1


def test_destination_that_does_not_answer_is_reported_as_unanswered():
    network = network_with_routes("ab", line("ab"))
    network.devices["b"].mesh.receive = lambda *_: None
    send_unicast(network, "a", "b", b"x", deadline_ms=1_000)
    network.run(1_100)
    assert failures(network, "a") == ["unanswered"]


def test_late_message_is_not_delivered_and_reported_as_expired():
    network = network_with_routes("ab", line("ab"), latency_ms=(20, 20))
    network.path("a", "b").conditions = PathConditions(1, 0, loss=1.0)
    send_unicast(network, "a", "b", b"x", deadline_ms=50)
    mesh = network.devices["a"].mesh
    (flight,) = mesh._state.flights._destinations["b"].flights.values()
    late = frame.encode_bundle(flight.stored.head, b"", 0, 0, frame.UNICAST)
    network.devices["b"].mesh.receive("a", frame.encode_frame([late]), network.now_ns)
    network.turn("b")
    network.run(30)
    assert received(network, "b") == []
    assert failures(network, "a") == ["expired"]
    assert counter(network, "b", "expired") == 1


def test_routing_loop_ends_at_the_hop_limit_and_is_removed():
    network = network_with_routes(
        "abcdx", [("a", "b"), ("b", "c"), ("c", "d"), ("d", "b"), ("d", "x")]
    )
    for name, next_hop in (("a", "b"), ("b", "c"), ("c", "d"), ("d", "b")):
        network.devices[name].mesh._state.routes.hops["nobody"] = (next_hop,)
    send_unicast(network, "a", "nobody", b"x", deadline_ms=900)
    network.run(1_000)
    relayed = sum(counter(network, name, "unicast_relayed") for name in "bcd")
    assert UNICAST_HOPS_MAX <= relayed <= 3 * UNICAST_HOPS_MAX
    assert failures(network, "a") == ["unreachable"]
    assert [network.devices[name].mesh._state.routes.next_hops("nobody") for name in "a"] == [[]]


def test_routing_loop_through_the_origin_is_detected_at_once():
    network = network_with_routes("abcx", [*ring("abc"), ("c", "x")])
    for name, next_hop in (("a", "b"), ("b", "c"), ("c", "a")):
        network.devices[name].mesh._state.routes.hops["nobody"] = (next_hop,)
    send_unicast(network, "a", "nobody", b"x", deadline_ms=90)
    network.run(200)
    assert counter(network, "a", "unicast_looped") == 1
    assert failures(network, "a") == ["unreachable"]


def test_retransmissions_are_few_and_spread_over_the_deadline():
    network = network_with_routes("ab", line("ab"))
    mesh = network.devices["b"].mesh
    unicast, original = [], mesh.receive
    mesh.receive = lambda peer, data, now_ns: (
        original(
            peer, frame.encode_frame([r for r in records(data) if r[0] != frame.UNICAST]), now_ns
        )
        or unicast.extend(r for r in records(data) if r[0] == frame.UNICAST)
    )
    send_unicast(network, "a", "b", b"x", deadline_ms=10_000)
    network.run(11_000)
    assert 5 <= len(unicast) <= 9
    assert failures(network, "a") == ["unanswered"]
    assert in_flight(network, "a") == 0


def test_slow_round_trip_is_learned_and_ends_retransmissions():
    network = network_with_routes("abc", line("abc"), latency_ms=(180, 180))
    for _ in range(4):
        send_unicast(network, "a", "c", b"x")
        network.run(3_000)
    resent = counter(network, "a", "unicast_resent")
    assert resent <= 3
    for _ in range(10):
        send_unicast(network, "a", "c", b"x")
        network.run(3_000)
    assert counter(network, "a", "unicast_resent") == resent
    assert received(network, "c") == [b"x"] * 14


def records(data):
    return [frame.encode_record(kind, body) for kind, body in frame.decode_frame(data)]


def test_neighbour_that_does_not_read_is_bypassed():
    mesh = mesh_linked_to("b", "c")
    mesh.publish("t", b"x", 0, Policy(lifetime_ms=60_000, to="z"))
    mesh.finish_bundles(0)
    assert mesh._state.peers["b"].outbox.count == 1
    receive_records(mesh, "b", unicast_record("o", "c", 1))
    mesh._state.peers["c"].suspend()
    mesh._unicast.reroute_from("c", 0)
    assert answers(mesh, "b") == [NoRoute("o", 1, "c", 1, retry=False)]
    for now_ms in range(0, 3_000, 100):
        mesh.frames_to_send("b", 0, now_ms * MS)  # its socket accepts nothing
        mesh.handle_timer(now_ms * MS)
    assert mesh.statistics().counters["suspended"] == 1
    assert mesh.statistics().flights == 1
    assert mesh._state.peers["b"].outbox.count == 0


# Exactly once.


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_every_message_arrives_once_or_is_reported_in_random_runs(seed):
    random = Random(seed)
    names = [f"n{number}" for number in range(8)]
    edges = ring(names) + [tuple(random.sample(names, 2)) for _ in range(4)]
    edges = sorted({tuple(sorted(edge)) for edge in edges})
    network = network_with_routes(
        names, edges, seed=seed, loss=0.05, reorder=bool(seed % 2), latency_ms=(1, 30)
    )
    sent = []
    for number in range(60):
        source, to = random.sample(names, 2)
        payload = b"%d %s" % (number, bytes(random.randrange(3_000)))
        deadline_ms = random.choice([300, 3_000, 8_000])
        clock = send_unicast(network, source, to, payload, deadline_ms=deadline_ms)
        sent.append((source, to, payload, clock))
        if random.random() < 0.2:
            network.partition([random.choice(edges)])
        if random.random() < 0.3:
            network.heal()
        if number % 10 == 0:
            publish_from_all(network, 0)
        network.run(random.randrange(200))
    network.heal()
    network.run(12_000)
    assert [in_flight(network, name) for name in names] == [0] * 8
    for source, to, payload, clock in sent:
        copies = received(network, to).count(payload)
        failed = [e for e in network.devices[source].undelivered if e.clock == clock]
        assert copies <= 1
        assert copies == 1 or failed, "lost without a report"
        assert not (copies and failed) or failed[0].reason != "expired"
    assert sum(len(received(network, name)) for name in names) >= 45
    assert sum(counter(network, name, "unicast_resent") for name in names) > 0
    assert not any(device.violations for device in network.devices.values())


def test_duplicate_after_a_lost_acknowledgement_is_acknowledged_but_not_delivered():
    network = network_with_routes("ab", line("ab"), latency_ms=(3, 3))
    send_unicast(network, "a", "b", b"x")
    network.run(5)
    assert received(network, "b") == [b"x"]
    network.disconnect(("a", "b"))  # the acknowledgement is lost with the session
    network.connect(("a", "b"))
    network.run(2_000)
    assert received(network, "b") == [b"x"]
    assert counter(network, "b", "unicast_duplicates") == 1
    assert counter(network, "a", "unicast_acked") == 1


def test_destination_that_restarts_before_the_deadline_receives_the_message():
    network = network_with_routes("abc", line("abc"))
    network.kill("c")
    send_unicast(network, "a", "c", b"x", deadline_ms=8_000)
    network.run(1_000)
    network.restart("c")
    network.run(500)
    publish_from_all(network)
    network.run(3_000)
    assert received(network, "c") == [b"x"]
    assert failures(network, "a") == []


@pytest.mark.parametrize("disk_lost", [False, True])
def test_messages_of_a_restarted_origin_are_not_taken_for_duplicates(disk_lost):
    network = network_with_routes("abc", line("abc"))
    for payload in (b"1", b"2"):
        send_unicast(network, "a", "c", payload)
    network.run(200)
    network.kill("a", disk_lost=disk_lost)
    network.run(100)
    network.restart("a")
    send_unicast(network, "a", "c", b"3")  # before it has a link
    network.run(3_000)
    send_unicast(network, "a", "c", b"4")
    network.run(1_000)
    assert received(network, "c") == [b"1", b"2", b"3", b"4"]


def test_sequence_window_recognises_duplicates_and_survives_huge_numbers():
    window, seen, random = SequenceWindow(), set(), Random(3)
    newest = 0
    for _ in range(20_000):
        number = max(1, newest + random.randrange(-DUPLICATE_WINDOW + 1, 40))
        newest = max(newest, number)
        if window.reaches(number):
            assert window.has(number) is (number in seen)
            window.add(number)
            seen.add(number)
    window.add(1 << 62)
    assert window.has(1 << 62)
    assert not window.has((1 << 62) - 1)
    assert not window.reaches(newest)
    assert window._bits.bit_length() <= DUPLICATE_WINDOW
