"""The mesh core on virtual time: broadcast, repair and retained values. `sim/scenarios` has one for each rule."""

from flockmq_broker.mesh.dispatch.publish_options import Policy
from sim.network import Network

RING = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("e", "a"), ("a", "c")]
NAMES = "abcde"


def ring(**options):
    network = Network(NAMES, RING, **options)
    network.run(4_000)
    return network


def test_reliable_message_reaches_every_device_exactly_once_in_a_cyclic_graph():
    network = ring()
    for number in range(50):
        network.publish("a", "t", b"%d" % number, qos=1)
        network.run(3)
    network.run(500)
    for name in NAMES:
        assert network.payloads(name) == [b"%d" % number for number in range(50)]


def test_best_effort_message_reaches_every_device_once():
    network = ring()
    network.publish("d", "t", b"x")
    network.run(100)
    assert [network.payloads(name) for name in NAMES] == [[b"x"]] * 5


def test_messages_published_during_a_partition_arrive_afterwards_in_order():
    network = ring()
    network.partition([("b", "c"), ("a", "e"), ("a", "c")])
    for number in range(20):
        network.publish("a", "t", b"a%d" % number, qos=1)
        network.publish("d", "t", b"d%d" % number, qos=1)
        network.run(10)
    assert network.payloads("b") == [b"a%d" % number for number in range(20)]
    network.heal()
    network.run(500)
    for name in NAMES:
        received = network.payloads(name)
        for origin in b"ad":
            expected = [bytes([origin]) + b"%d" % number for number in range(20)]
            assert [p for p in received if p[0] == origin] == expected


def test_retained_values_and_deletions_converge_after_a_partition():
    network = ring()
    for number in range(10):
        network.publish("a", f"r/{number}", b"old", qos=1, retained=True)
    network.run(200)
    network.partition([("b", "c"), ("a", "e"), ("a", "c")])
    for number in range(5):
        network.publish("a", f"r/{number}", b"", qos=1, retained=True)
    network.publish("d", "r/7", b"new", qos=1, retained=True)
    network.run(500)
    network.heal()
    network.run(1_000)
    expected = {f"r/{number}": b"old" for number in range(5, 10)} | {"r/7": b"new"}
    for name in NAMES:
        assert network.retained(name) == expected


def test_large_message_is_sent_in_fragments():
    network = ring()
    payload = bytes(range(256)) * 1024
    network.publish("a", "t", payload, qos=1)
    network.run(500)
    assert all(network.payloads(name) == [payload] for name in NAMES)


def test_device_that_boots_in_1970_adopts_the_fleets_time():
    network = ring()
    network.kill("e")
    network.publish("a", "r", b"value", qos=1, retained=True)
    network.devices["e"].wall_skew_ms = -1_700_000_000_000
    network.devices["e"].synchronised = False
    network.devices["e"].disk = type(network.devices["e"].disk)()
    network.boot("e")
    network.publish("e", "r", b"from 1970", qos=1, retained=True)
    network.restart("e")
    network.run(1_000)
    assert all(network.retained(name) == {"r": b"value"} for name in NAMES)
    network.publish("e", "r", b"now", qos=1, retained=True)
    network.run(500)
    assert all(network.retained(name) == {"r": b"now"} for name in NAMES)


def test_bad_frames_are_dropped_and_many_of_them_close_the_link():
    network = ring()
    mesh = network.devices["a"].mesh
    network.publish("b", "t", b"fine", qos=1)
    for number in range(8):
        mesh.receive("b", b"\x01garbage%d" % number, network.now_ns)
    network.turn("a")
    assert len(network.devices["a"].violations) == 8
    assert ("a", "b") not in network.up
    network.run(500)
    assert network.payloads("a") == [b"fine"]
    assert ("a", "b") in network.up


def test_silent_link_is_closed():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    assert ("a", "b") in network.up
    network.loss = 1.0
    network.run(2_100)
    assert ("a", "b") not in network.up


def test_messages_with_and_without_times_can_be_published_in_one_turn():
    network = ring()
    mesh = network.devices["a"].mesh
    for number, lifetime_ms in enumerate([0, 1_000, 3_000, 0, 0, 10]):
        mesh.publish("t", b"%d" % number, network.now_ns, Policy(qos=1, lifetime_ms=lifetime_ms))
    network.turn("a")
    network.run(100)
    for name in "bcde":
        assert network.payloads(name)[:5] == [b"0", b"1", b"2", b"3", b"4"]
        assert network.devices[name].violations == []


def test_best_effort_messages_that_a_relay_receives_in_one_turn_all_arrive():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    a, b = (network.devices[name].running for name in "ab")
    for value in (b"pressed", b"released"):
        a.publish("button", value, network.now_ns)
        a.finish_bundles(network.now_ns)
        for frame in a.frames_to_send("b", 1 << 16, network.now_ns):
            b.receive("a", frame, network.now_ns)
    network.turn("b")
    network.run(100)
    assert network.payloads("c") == [b"pressed", b"released"]


def test_device_has_neighbours_while_any_link_is_established():
    network = Network("ab", [("a", "b")])
    mesh = network.devices["a"].running
    assert not mesh.has_neighbours
    network.run(100)
    mesh.link_up("before-its-hello", network.now_ns)
    mesh.neighbours.disable_window("unknown")
    assert mesh.has_neighbours
    mesh.link_down("b", network.now_ns)
    assert not mesh.has_neighbours
