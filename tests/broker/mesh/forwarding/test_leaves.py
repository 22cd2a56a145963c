"""A wireless device uses one uplink wherever the mesh stays connected without it, and values reach it once."""

from random import Random

import msgspec
import pytest

from flockmq_broker.mesh.limits import MS, PING_INTERVAL_MS, TICK_MS
from flockmq_broker.mesh.link.link_role import NEUTRAL, UNKNOWN, WIRED, WIRELESS
from flockmq_broker.mesh.wire.control import Attachment, IHave, encode_control
from flockmq_broker.mesh.wire.frame import ATTACHMENT, encode_frame, encode_record
from sim import graphs
from sim.faults.plants import planted
from sim.leaves import PLANTS, LeafRun
from sim.network import Network
from sim.path import PathConditions

TRIANGLE = [("a", "b"), ("a", "r"), ("b", "r")]
TWO_LEAVES = [*TRIANGLE, ("a", "s"), ("b", "s"), ("r", "s")]


def hall(edges=TRIANGLE, **media):
    """Return a settled network in which r and s are wireless."""
    names = sorted({name for edge in edges for name in edge})
    media = {name: WIRELESS if name in {"r", "s"} else WIRED for name in names} | media
    network = Network(names, edges, media=media, latency_ms=(1, 1))
    network.run(1_000)
    return network


def uses(network, name="r"):
    return {peer.name: peer.use for peer in network.devices[name].running.statistics().peers}


def sent(network, name):
    return {
        each.name: each.bundles_out for each in network.devices[name].running.statistics().peers
    }


def test_leaf_gets_each_bundle_once_and_neither_relays_nor_announces():
    network = hall()
    for name in "abr" * 3:
        network.publish(name, "t", name.encode(), qos=1)
        network.run(200)
    assert uses(network) == {"a": "uplink", "b": "spare"}
    assert (sent(network, "r"), sent(network, "b")["r"]) == ({"a": 3, "b": 0}, 0)
    assert not network.devices["r"].running.statistics().counters.get("announced")
    assert [len(network.payloads(name)) for name in "abr"] == [9, 9, 9]


@pytest.mark.parametrize("medium", [WIRELESS, UNKNOWN])
def test_links_stay_ordinary_without_a_wired_neighbour(medium):
    assert set(uses(hall(a=medium, b=medium)).values()) == {""}


@pytest.mark.parametrize("other", [WIRED, WIRELESS, UNKNOWN])
def test_leaf_relays_for_a_device_that_has_no_other_way(other):
    network = hall([*TRIANGLE, ("r", "x")], x=other)
    for name in "bx":
        network.publish(name, "t", name.encode())
    network.run(20)
    assert sorted(network.payloads("b")) == sorted(network.payloads("x")) == [b"b", b"x"]


def test_leaf_joins_a_split_backbone_and_retires_when_it_has_healed():
    network = hall([*TRIANGLE, ("b", "c"), ("b", "d"), ("c", "d")])
    network.partition([("a", "b")])
    network.run(100)
    network.publish("a", "t", b"across")
    network.run(20)
    assert network.payloads("d") == [b"across"]
    network.heal()
    network.run(1_000)
    assert sorted(uses(network).values()) == ["spare", "uplink"]


def test_flooded_event_takes_the_spares():
    network = hall(TWO_LEAVES)
    network.kill("a", silent=True)
    for name in "brs":
        network.publish(name, "t", name.encode(), qos=1, priority=1)
    network.run(1)
    assert [len(network.payloads(name)) for name in "brs"] == [3, 3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("slow", [["ab"], ["ar", "br"], ["as", "bs"]])
def test_link_between_leaves_wakes_while_the_way_over_the_uplinks_is_slow(slow):
    network = hall(TWO_LEAVES)
    for delay_ms, use in ((30, ""), (1, "spare")):
        for source, target in slow:
            network.path(source, target).conditions = PathConditions(delay_ms, 0)
        network.run(26_000 if delay_ms > 1 else 6_000)
        assert uses(network)["s"] == uses(network, "s")["r"] == use


def test_link_across_a_long_backbone_does_not_become_a_spare():
    ends = [("a", "r"), ("b", "r"), ("m", "s"), ("n", "s"), ("r", "s")]
    network = hall([*graphs.line("abcdefghijklmn"), *ends])
    assert uses(network) == {"a": "uplink", "b": "spare", "s": ""}


def test_backbone_far_beyond_the_nearest_neighbour_gets_no_uplink():
    media = {"a": WIRED, "b": WIRED, "r": WIRELESS, "s": WIRELESS}
    network = Network("abrs", [*TRIANGLE, ("r", "s")], media=media, latency_ms=(1, 1))
    for ends in ("ar", "ra", "br", "rb"):
        network.path(*ends).conditions = PathConditions(30, 0)
    network.run(3_000)
    assert uses(network) == {"a": "", "b": "", "s": ""}


def test_wired_device_that_names_no_distance_serves_no_leaf():
    """Release 0.7.0 joins a backbone over any link, however long."""
    network = hall()
    record = encode_record(ATTACHMENT, msgspec.msgpack.encode([99, "a", 1, 0, 0]))
    network.devices["r"].running.receive("b", encode_frame([record]), network.now_ns)
    network.turn("r")
    assert uses(network) == {"a": "", "b": ""}


def test_link_between_leaves_wakes_when_one_loses_its_second_way():
    network = hall(TWO_LEAVES)
    assert uses(network) == {"a": "uplink", "b": "spare", "s": "spare"}
    network.partition([("b", "r")])
    network.run(10)
    assert uses(network) == {"a": "", "s": ""}
    network.partition([("a", "r")])
    network.publish("a", "t", b"around")
    network.run(10)
    assert network.payloads("r") == [b"around"]


@pytest.mark.slow
def test_chain_beyond_the_hop_limit_settles_and_stays_connected():
    names = [f"n{number:02}" for number in range(40)]
    network = hall([*graphs.line(names), (names[0], "r"), (names[-1], "r")])
    network.partition([(names[19], names[20])])
    network.run(200)
    network.publish(names[0], "t", b"far")
    network.run(100)
    assert all(network.payloads(name) == [b"far"] for name in names)


@pytest.mark.parametrize("medium", [WIRED, NEUTRAL])
def test_device_with_another_medium_stops_being_a_leaf(medium):
    network = hall()
    network.devices["r"].running.neighbours.set_medium(medium, network.now_ns)
    network.turn("r")
    network.run(10)
    assert {*uses(network).values(), *uses(network, "b").values()} == {""}


@pytest.mark.parametrize("qos", [0, 1])
def test_messages_that_a_dead_uplink_has_swallowed_arrive_once(qos):
    network = hall()
    network.kill("a", silent=True)
    for name in "br":
        network.publish(name, "t", name.encode(), qos=qos)
    network.run(500)
    assert sorted(network.payloads("b")) == sorted(network.payloads("r")) == [b"b", b"r"]


def test_pictures_from_a_failing_uplink_do_not_displace_the_leafs_own_message():
    network = hall()
    network.block("a", "b", blocked=True)
    network.publish("r", "t", b"r")
    for topic in "vwxyz":
        network.publish("a", topic, Random(topic).randbytes(40_000))
        network.run(30)
    network.kill("a", silent=True)
    network.run(600)
    assert b"r" in network.payloads("b")


def publish_across_a_hang(network, origin, victim):
    """Publish numbers on one topic while a device hangs, and return them."""
    payloads = [b"%d" % number for number in range(24)]
    for payload in payloads:
        if payload == b"8":
            network.kill(victim, silent=True)
        network.publish(origin, "t", payload)
        network.run(50)
    return payloads


@pytest.mark.slow
@pytest.mark.parametrize("phase_ms", [0, 100, 200])
def test_distant_path_does_not_overtake_messages_stuck_in_a_hung_uplink(phase_ms):
    network = hall([*TRIANGLE, ("b", "pc"), ("r", "pc")])
    for ends in [("b", "pc"), ("pc", "b"), ("r", "pc"), ("pc", "r")]:
        network.path(*ends).conditions = PathConditions(14 if "b" in ends else 13, 0)
    network.run(25_000 + phase_ms)
    assert uses(network) == {"a": "uplink", "b": "spare", "pc": ""}
    assert publish_across_a_hang(network, "r", "a") == network.payloads("b")


@pytest.mark.slow_cases
@pytest.mark.parametrize("phase", range(3))
@pytest.mark.parametrize(
    ("office_ms", "options"), [(30, {"qos": 1}), (100, {"priority": 3, "lifetime_ms": 3_000})]
)
def test_distant_device_does_not_stay_the_parent_after_a_relay_has_hung(office_ms, options, phase):
    media = dict.fromkeys("acdx", NEUTRAL) | {"b": WIRED}
    edges = [*graphs.line("acdxa"), *graphs.line("abd")]
    network = Network("abcdx", edges, phase, media=media, latency_ms=(1, 1))
    for (one, other), delay_ms in [
        (("a", "b"), office_ms),
        (("b", "d"), office_ms),
        (("a", "x"), 2),
    ]:
        for path in (network.path(one, other), network.path(other, one)):
            path.conditions = PathConditions(delay_ms, 0)
    network.run(1_500 + 17 * phase)
    for number in range(25):
        if number == 5 + phase:
            network.kill("c", silent=True)
        network.publish("a", "t", b"", **options)
        network.run(200)
    network.publish("a", "t", b"last", **options)
    network.run(10)
    assert b"last" in network.payloads("d")


def test_hung_relay_of_a_backbone_loses_no_message_at_qos_0():
    network = hall(graphs.line("abcdea"))
    assert publish_across_a_hang(network, "a", "b") == network.payloads("c")


def test_subtree_of_a_backbone_reattaches_without_waiting_for_announcements():
    network = hall(graphs.line("abcdefga"))
    network.publish("a", "t", b"before")
    network.run(300)
    network.kill("b", silent=False)
    network.publish("a", "t", b"after")
    network.run(50)
    assert network.payloads("c") == [b"before", b"after"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("stalls_ms", [(100, 150), (100, 400), (150, 100), (400, 0)])
def test_stalled_radio_loses_no_message_at_qos_0(stalls_ms):
    """Each TCP connection resumes at its own time."""
    network = hall()
    network.devices["r"].running.sample("report", 2_000)
    for number in range(100):
        for name, stall_ms in zip("ab", stalls_ms, strict=True) if number == 30 else ():
            network.clog(name, "r", network.now_ns + stall_ms * MS)
            network.clog("r", name, network.now_ns + stall_ms * MS)
        if number % 10 == 0:
            network.publish("r", "report", b"", lifetime_ms=2_500)
        network.publish("a", f"lamp/{number}", b"on")
        network.run(10)
    assert network.payloads("r").count(b"on") == 100


@pytest.mark.slow
def test_leaf_whose_parent_dies_gets_a_muted_topic_from_its_uplink_at_once():
    edges = [("a", "r"), ("a", "s"), ("c", "r"), ("d", "s"), ("b", "r"), *graphs.line("bcdes")]
    network = hall(edges)
    network.devices["s"].running.sample("report", 2_000)
    network.devices["r"].running.muting.readers.append(lambda _: True)
    for number in range(120):
        if number == 95:
            network.kill("a", silent=False)
            network.run(50)
        network.publish("s", "report", b"%d" % number, lifetime_ms=2_500)
        network.run(100)
    assert len(network.payloads("r")) == 120


@pytest.mark.slow
def test_device_that_hears_of_a_shorter_path_keeps_its_parent_until_that_path_delivers():
    network = hall(graphs.line("abcdref"))
    network.devices["a"].running.sample("report", 2_000)
    network.devices["r"].running.muting.readers.append(lambda _: True)
    for _ in range(50):
        network.publish("a", "report", b"", lifetime_ms=2_500)
        network.run(100)
    mesh = network.devices["e"].running
    assert mesh.muting.muted
    first_report = ("a", 4, network.devices["a"].running.incarnation, 1, 0)
    mesh.receive("f", encode_frame([encode_control(IHave([first_report]))]), network.now_ns)
    network.turn("e")
    assert mesh._state.counters["optimised"] == 1
    assert mesh._tree._is_parent("a", "r")


def test_one_delayed_answer_does_not_decide_the_roles():
    media = {"a": WIRED, "b": WIRED, "r": WIRELESS}
    network = Network(list(media), TRIANGLE, media=media, latency_ms=(1, 1))
    network.run(PING_INTERVAL_MS - 50)
    for ends in ("ab", "ba"):
        network.clog(*ends, network.now_ns + 200 * MS)
    network.run(500)
    assert uses(network) == {"a": "uplink", "b": "spare"}


@pytest.mark.slow
def test_mute_that_crosses_a_report_causes_no_graft():
    """The mute of c reaches its parent a before a report does, and its lazy neighbour b after that report."""
    network = hall(graphs.line("abca"))
    network.path("c", "b").conditions = PathConditions(30, 0)
    network.devices["a"].running.sample("report", 2_000)
    network.devices["b"].running.muting.readers.append(lambda _: True)
    for _ in range(200):
        network.publish("a", "report", b"", lifetime_ms=2_500)
        network.run(20)
    mesh = network.devices["c"].running
    assert mesh.muting.muted
    assert not mesh.statistics().counters.get("grafts")


def test_lost_attachment_is_repeated():
    network = hall()
    network.loss = 1
    network.partition([("a", "r")])
    network.run(10)
    network.loss = 0
    assert uses(network, "b")["r"] == "spare"
    network.run(6_000)
    assert uses(network, "b")["r"] == "uplink"


@pytest.mark.parametrize(
    "record",
    [
        Attachment(9, "a", 0, 0, 0, -1),
        Attachment(9, "x" * 33, 0, 0, 0),
        Attachment(9, "a", -1, 0, 0),
        Attachment(9, "a", 0, 3, 0),
    ],
)
def test_invalid_attachment_is_a_bad_frame(record):
    network = hall()
    network.devices["r"].running.receive(
        "a", encode_frame([encode_control(record)]), network.now_ns
    )
    network.turn("r")
    assert (len(network.devices["r"].violations), uses(network)["a"]) == (1, "uplink")


def delays_ms(network, topic, **options):
    """Publish at b every 10 ms for a second. Return the longest delay at r, and the number of frames."""
    before, longest_ms = network.path("a", "r").sent_frames, 0
    network.devices["r"].received.clear()
    for number in range(100):
        network.publish("b", topic, b"%d" % number, **options)
        network.run(10)
        longest_ms = max(longest_ms, 10 * (number + 1 - len(network.payloads("r"))))
    network.run(TICK_MS)
    assert network.payloads("r") == [b"%d" % number for number in range(100)]
    return longest_ms, network.path("a", "r").sent_frames - before


BOOKKEEPING = {
    "flock/v1/home/heartbeat/a": {"priority": 3, "lifetime_ms": 3_000},
    "flock/v1/home/obstacle/a/1": {"priority": 1, "qos": 1, "lifetime_ms": 3_000, "floods": False},
    "flock/v1/home/count/a/people": {"qos": 1, "retained": True},
}


@pytest.mark.slow
@pytest.mark.parametrize("topic", BOOKKEEPING)
def test_bookkeeping_shares_frames_unless_it_has_a_reader(topic):
    network, read = hall(), set()
    network.devices["r"].running.muting.readers.append(read.__contains__)
    longest_ms, frames = delays_ms(network, topic, **BOOKKEEPING[topic])
    assert 0 < longest_ms <= TICK_MS
    assert frames <= 15
    read.add(topic)
    delays_ms(network, topic, **BOOKKEEPING[topic])
    assert delays_ms(network, topic, **BOOKKEEPING[topic])[0] == 0
    read.clear()
    network.run(1_000)
    assert delays_ms(network, topic, **BOOKKEEPING[topic])[1] <= 15


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "options", [{}, {"qos": 1, "retained": True}, {"priority": 1, "qos": 1}, {"lifetime_ms": 499}]
)
def test_messages_of_users_alarms_and_commands_never_wait(options):
    assert delays_ms(hall(), "home/lamp", **options)[0] == 0


def test_single_message_on_an_idle_uplink_does_not_wait():
    network = hall()
    network.run(TICK_MS + 10 - network.now_ns // MS % TICK_MS + TICK_MS)
    network.publish("a", "flock/v1/home/heartbeat/a", b"1", priority=3, lifetime_ms=3_000)
    network.run(2)
    assert network.payloads("r") == [b"1"]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_no_fault_costs_a_fallback_and_values_travel_once(seed):
    assert list(LeafRun(seed).violations()) == []
    faults = ("uplink dies", "roam", "backbone splits")
    assert list(LeafRun(seed, has_datagrams=False).violations(faults)) == []


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_planted_bug_is_found(name):
    has_datagrams = name != "no-probes"
    with planted(PLANTS[name]):
        assert any(
            any(LeafRun(seed, has_datagrams=has_datagrams).violations()) for seed in range(9)
        )


def test_spare_keeps_samples_and_other_values_for_a_handover_but_no_echo_for_the_backbone():
    def withheld(name, neighbour):
        role = network.devices[name].running._state.peers[neighbour].role
        return len(list(role.withheld.take("a", network.now_ns)))

    network = hall(TWO_LEAVES)
    network.devices["a"].running.sample("t", 2_000)
    for _ in range(2):
        network.publish("a", "t", b"1", lifetime_ms=2_500)
        network.run(5)
    assert uses(network) == {"a": "uplink", "b": "spare", "s": "spare"}
    assert [withheld(*link) for link in ("br", "rs", "rb")] == [2, 2, 0]
