"""Broadcast trees: each device receives one copy, and a broken tree is repaired quickly."""

from itertools import combinations, pairwise
from random import Random

import pytest

from flockmq_broker.mesh.limits import MS, STREAMS_MAX, WORK_GRAFT, WORK_MAX
from flockmq_broker.mesh.wire.control import GraftPrune, IHave, encode_control
from flockmq_broker.mesh.wire.frame import encode_frame
from sim.network import Network
from sim.path import PathConditions

RELIABLE = {"qos": 1, "priority": 2}
BEST_EFFORT = {"qos": 0, "priority": 3}
URGENT = {"qos": 1, "priority": 1}


def names(count):
    return [f"d{number:02}" for number in range(count)]


def random_graph(count, degree, seed):
    """Return a network that is a ring with additional random links."""
    devices, random = names(count), Random(seed)
    edges = {tuple(sorted((devices[i], devices[i - 1]))) for i in range(count)}
    while len(edges) < count * degree // 2:
        edges.add(tuple(sorted(random.sample(devices, 2))))
    return Network(devices, sorted(edges), seed)


def bundles_out(network):
    return sum(
        peer.bundles_out
        for device in network.devices.values()
        for peer in device.running.statistics().peers
    )


def counted(network, name):
    return sum(
        device.running.statistics().counters.get(name, 0) for device in network.devices.values()
    )


def publish_rounds(network, rounds, options, prefix="m"):
    """Let every device publish once in each round of 100 ms."""
    devices = list(network.devices)
    for number in range(rounds):
        for name in devices:
            network.publish(name, f"t/{name}", f"{prefix}{number}".encode(), **options)
            network.run(100 / len(devices))
    network.run(1_000)


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [pytest.param(RELIABLE, marks=pytest.mark.slow), BEST_EFFORT],
    ids=["reliable", "best-effort"],
)
def test_each_device_soon_receives_a_single_copy(options):
    network = random_graph(16, 5, seed=3)
    network.run(3_000)
    publish_rounds(network, 5, options)
    before = bundles_out(network)
    publish_rounds(network, 20, options, "later")
    ideal = 20 * 16 * 15
    assert ideal <= bundles_out(network) - before <= ideal * 1.02
    for name in network.devices:
        assert len(set(network.devices[name].received)) == 25 * 16


@pytest.mark.slow
def test_urgent_bundles_use_every_link_once_and_change_no_tree():
    network = random_graph(12, 4, seed=5)
    network.run(3_000)
    publish_rounds(network, 5, RELIABLE)
    before, prunes = bundles_out(network), counted(network, "prunes")
    for number in range(10):
        network.publish("d03", "o", b"%d" % number, **URGENT)
        network.run(200)
    copies_max = 2 * len(network.edges) - 11
    assert 11 * 10 <= bundles_out(network) - before <= copies_max * 10
    assert counted(network, "prunes") == prunes


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", ["dead", "slow"])
def test_urgent_messages_lose_no_time_if_a_link_of_the_tree_fails(seed, fault):
    network = random_graph(12, 4, seed)
    network.run(3_000)
    publish_rounds(network, 5, RELIABLE)
    for name in ("d03", "d06", "d09"):
        parent, _ = network.devices[name].mesh._tree._paths["d00"]
        if fault == "dead":
            network.block(parent, name, blocked=True)
        else:
            network.clog(parent, name, network.now_ns + 1_000 * MS)
    for number in range(10):
        network.publish("d00", "o", b"urgent%d" % number, **URGENT)
        network.run(10)
    network.run(40)
    for name in network.devices:
        assert b"urgent9" in network.payloads(name)


def test_silent_failure_of_a_relay_is_repaired_within_600_ms():
    network = Network(
        "abcdef",
        [("a", "b"), ("b", "c"), ("a", "d"), ("d", "c"), ("c", "e"), ("d", "e"), ("e", "f")],
        seed=2,
    )
    network.run(3_000)
    publish_rounds(network, 5, RELIABLE)
    tree, _ = network.devices["c"].mesh._tree._paths["a"]
    network.block("a", tree, blocked=True)  # the links stay up
    network.publish("a", "t/a", b"after", **RELIABLE)
    network.run(600)
    assert b"after" in network.payloads("c")
    assert counted(network, "grafts")


def test_broken_tree_of_best_effort_bundles_is_repaired():
    network = Network("abcd", [("a", "b"), ("b", "d"), ("a", "c"), ("c", "d")], seed=4)
    network.run(3_000)
    publish_rounds(network, 5, BEST_EFFORT)
    tree, _ = network.devices["d"].mesh._tree._paths["a"]
    network.block(tree, "d", blocked=True)
    for number in range(5):
        network.publish("a", "t/a", b"alive%d" % number, **BEST_EFFORT)
        network.run(300)
    assert b"alive4" in network.payloads("d")


def test_lost_link_is_replaced_before_a_bundle_is_missed():
    network = Network("abc", [("a", "b"), ("b", "c"), ("a", "c")], seed=9)
    network.run(3_000)
    publish_rounds(network, 5, RELIABLE)
    network.partition([("a", "c")])
    network.run(20)
    wants = counted(network, "wants")
    network.publish("a", "t", b"next", **RELIABLE)
    network.run(50)
    assert b"next" in network.payloads("c")
    assert counted(network, "wants") == wants


@pytest.mark.slow
def test_missed_messages_cross_a_healed_partition_once_per_device():
    devices = names(10)
    left, right = devices[:5], devices[5:]
    inner = [(side[i], side[j]) for side in (left, right) for i in range(5) for j in (i - 1, i - 2)]
    cross = list(zip(left[:3], right[:3], strict=True))
    network = Network(devices, sorted({tuple(sorted(e)) for e in inner + cross}), seed=6)
    network.run(3_000)
    publish_rounds(network, 3, RELIABLE)
    network.partition(cross)
    for number in range(100):
        for name in (left[3], right[4]):
            network.publish(name, "t", bytes(2_000) + b"%d" % number, **RELIABLE)
        network.run(20)
    network.run(1_000)
    before = network.frame_bytes
    network.heal()
    network.run(1_000)
    missing = 2 * 5 * 100 * 2_100
    for name in devices:
        assert len(network.payloads(name)) == 3 * 10 + 200
    assert network.frame_bytes - before <= 1.3 * missing


@pytest.mark.slow
def test_shorter_path_replaces_a_long_one():
    chain = names(8)
    network = Network(chain, [(chain[i], chain[i + 1]) for i in range(7)], seed=1)
    network.run(3_000)
    publish_rounds(network, 3, RELIABLE)
    assert network.devices["d07"].mesh._tree._paths["d00"][1] == 7
    network.edges.append(("d00", "d07"))
    network.conditions.latency_min_ms = 1
    network.connect(("d00", "d07"))
    network.run(1_000)
    publish_rounds(network, 5, RELIABLE, "again")
    assert network.devices["d07"].mesh._tree._paths["d00"] == ("d00", 1)


def test_neighbour_that_sends_too_many_grafts_is_disconnected():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    mesh = network.devices["a"].mesh
    grafts = encode_frame([encode_control(GraftPrune([f"o{i}" for i in range(1_000)], []))])
    assert 2 * STREAMS_MAX * WORK_GRAFT < WORK_MAX
    for _ in range(WORK_MAX // WORK_GRAFT // 1_000 + 12):
        mesh.receive("b", grafts, network.now_ns)
    network.turn("a")
    assert network.devices["a"].violations[0].reason == "too many grafts and prunes"
    assert "b" not in mesh._state.peers or mesh._state.peers["b"].closing


@pytest.mark.slow_cases
@pytest.mark.parametrize("fails_after_ms", [425, *range(50, 950, 150)])
def test_duplicate_on_its_way_does_not_undo_a_graft(fails_after_ms):
    """The relay a fails just after a slow second path has come up, on which duplicates still travel."""

    def publish(step):
        network.publish("o", "reading", b"%d" % step, lifetime_ms=2_500, **BEST_EFFORT)
        if step % 3 == 0:
            network.publish("o", "event", b"", **RELIABLE)
        network.after(100, publish, step + 1)

    network = Network("oabx", [("o", "a"), ("a", "x"), ("o", "b"), ("b", "x")], latency_ms=(2, 3))
    for ends in "bx", "xb":
        network.path(*ends).conditions = PathConditions(150, 2)
    network.run(4_000)
    publish(0)
    network.run(1_000)
    network.partition([("b", "x")])
    network.run(100)
    network.heal()
    network.run(fails_after_ms)
    network.kill("a")
    network.run(3_000)
    steps = sorted(int(payload) for payload in network.payloads("x") if payload)
    assert steps[-1] > 35
    assert max(later - earlier for earlier, later in pairwise(steps)) <= 5


def test_pruning_unknown_origins_takes_no_memory():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    mesh = network.devices["a"].mesh
    for page in range(4):
        prunes = GraftPrune([], [f"x{page}-{i}" for i in range(1_000)])
        mesh.receive("b", encode_frame([encode_control(prunes)]), network.now_ns)
    assert not mesh._tree.lazy


def test_false_announcements_cause_few_requests():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    mesh = network.devices["a"].mesh
    rows = [("ghost", 5, 3, 10**6, 1), ("spirit", 6, 3, 10**6, 1)]
    mesh.receive("b", encode_frame([encode_control(IHave(rows))]), network.now_ns)
    network.run(60_000)
    counters = mesh.statistics().counters
    assert counters["wants"] < 20
    assert counters["grafts"] < 5


@pytest.mark.parametrize("row", [
    ("", 5, 1, 1, 1), ("o" * 33, 5, 1, 1, 1), ("o", 10, 1, 1, 1), ("o", -1, 1, 1, 1),
    ("o", 5, 0, 1, 1), ("o", 5, 1, 0, 1), ("o", 5, 1, 1, 256), ("o", 5, 1 << 32, 1, 1),
], ids=str)  # fmt: skip
def test_invalid_announcement_is_reported(row):
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    network.devices["a"].mesh.receive(
        "b", encode_frame([encode_control(IHave([row]))]), network.now_ns
    )
    network.turn("a")
    assert (
        network.devices["a"].violations[0].reason
        == "announcement with an invalid stream or position"
    )


def test_announcement_is_omitted_if_the_neighbour_announces_first():
    network = Network("abc", [("a", "b"), ("b", "c"), ("a", "c")], seed=8, latency_ms=(1, 1))
    network.run(3_000)
    publish_rounds(network, 5, RELIABLE)
    announced = counted(network, "announced")
    for number in range(10):
        network.publish("a", "t", b"%d" % number, **RELIABLE)
        network.run(500)
    assert counted(network, "announced") - announced <= 15


@pytest.mark.parametrize(("latency_ms", "are_shared"), [(1, True), (10, False)])
def test_poses_carry_the_announcements_of_other_poses_on_quick_links(latency_ms, are_shared):
    devices = names(5)
    network = Network(devices, list(combinations(devices, 2)), latency_ms=(latency_ms, latency_ms))
    pose = {"qos": 0, "priority": 2, "lifetime_ms": 999}

    def frames_out():
        meshes = [device.running for device in network.devices.values()]
        return sum(peer.frames_out for mesh in meshes for peer in mesh.statistics().peers)

    network.run(3_000)
    publish_rounds(network, 20, pose)
    frames, bundles = frames_out(), bundles_out(network)
    publish_rounds(network, 50, pose)
    assert (frames_out() - frames < 1.5 * (bundles_out(network) - bundles)) == are_shared


@pytest.mark.long
def test_heartbeats_that_wait_for_shared_frames_cause_no_grafts():
    devices = names(25)
    torus = [(name, devices[at - step]) for at, name in enumerate(devices) for step in (1, 5)]
    network = Network(devices, torus)

    def grafts_after(seconds):
        for name in devices * seconds:
            network.publish(name, f"flock/v1/town/heartbeat/{name}", b"{}", **BEST_EFFORT)
            network.run(1_000 / len(devices))
        return counted(network, "grafts")

    network.run(3_000)
    settled = grafts_after(4)
    assert grafts_after(4) == settled


def poses_lost_in_a_ring(blocked_from, topic, delivery):
    devices = names(8)
    network = Network(devices, [(devices[at - 1], name) for at, name in enumerate(devices)], 0)
    network.run(3_000)
    for number in range(70):
        if number == blocked_from:
            parent, _ = network.devices["d04"].mesh._tree._paths["d00"]
            network.block(parent, "d04", blocked=True)
        network.publish("d00", topic, b"%d" % number, **delivery)
        network.run(100)
    return 70 - len(set(network.payloads("d04")))


@pytest.mark.long
def test_repair_for_poses_does_not_allow_for_shared_frames():
    """A reading is announced within a second, and the graft takes one more pose. Shared frames would add three."""
    topic = "flock/v1/town/sensor/d00/pose"
    lost = [poses_lost_in_a_ring(phase, topic, BEST_EFFORT) for phase in range(30, 40)]
    assert min(lost) <= 2
    assert max(lost) <= 11


@pytest.mark.slow
def test_repair_for_the_tracks_that_robots_avoid_is_quick_at_every_phase():
    topic, delivery = "flock/v1/town/tracks/d00/pose", {"qos": 0, "priority": 2, "lifetime_ms": 999}
    assert max(poses_lost_in_a_ring(phase, topic, delivery) for phase in range(30, 40)) <= 3


def test_message_that_its_origin_has_only_announced_is_fetched():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    prune = encode_frame([encode_control(GraftPrune([], ["a"]))])
    network.devices["a"].mesh.receive("b", prune, network.now_ns)
    network.publish("a", "t", b"1", **RELIABLE)
    network.run(600)
    assert (network.payloads("b"), network.devices["b"].violations) == ([b"1"], [])
