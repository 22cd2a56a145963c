"""Neighbours that send false or endless records: no exception, no memory growth, no busy loop and no lost message.

`make fuzz` sends coverage-guided bytes.
"""

import sys
from random import Random

import pytest

from flockmq_broker.mesh import limits
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.dispatch.record_dispatcher import RecordDispatcher
from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.limits import (
    CLOCK_ADOPTED_MAX,
    CLOCK_MAX,
    INCARNATION_KNOWN_MAX,
    WORK_MAX,
    WORK_REQUEST,
)
from flockmq_broker.mesh.wire import control, frame
from flockmq_broker.mesh.wire.bundle import Header, Message, encode_body, encode_header
from flockmq_broker.mesh.wire.control import (
    Ack,
    BundleRequest,
    Digest,
    Entries,
    GraftPrune,
    Hello,
    IHave,
    NoRoute,
    Ping,
    decode_control,
)
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.security.signing.strength import TagStrength
from sim.publishing import grouped
from tests.broker.mesh.hostile_neighbour import KINDS, Driver, HostileNeighbour, containers
from tests.broker.security.identity.fleet import FleetIdentities

SMALL = {
    "STREAMS_MAX": 40,
    "LOG_BUNDLES_MAX": 40,
    "WAITING_BUNDLES_MAX": 8,
    "BEST_EFFORT_TOPICS_MAX": 40,
    "RETAINED_TOPICS_MAX": 20,
    "RETAINED_MERGED_TOPICS_MAX": 40,
    "RETAINED_ENTRIES_MAX": 40,
    "TOMBSTONES_MIN": 10,
    "RECONCILE_DUE_MAX": 40,
    "OUTBOX_BUNDLES_MAX": 40,
    "CONTROL_RECORDS_MAX": 40,
    "ROUTES_MAX": 40,
    "UNICAST_RELAYED_MAX": 40,
    "UNICAST_SENDERS_MAX": 40,
    "UNICAST_DESTINATIONS_MAX": 40,
}
"""Limits that are reached within a short run."""


@pytest.fixture
def small_limits(monkeypatch):
    modules = [m for n, m in sorted(sys.modules.items()) if n.startswith("flockmq_broker.mesh")]
    for name, value in SMALL.items():
        assert hasattr(limits, name)
        for module in modules:
            if hasattr(module, name):
                monkeypatch.setattr(module, name, value)
    monkeypatch.setattr("flockmq_broker.mesh.dispatch.control_handler.NEIGHBOUR_CLOCKS_MAX", 40)


def introduce(driver, *peers, budget=1 << 20):
    for peer in peers:
        driver.link_up(peer, budget)
        driver.receive_records(peer, Hello(1, peer, 1, 0, 1, True, release=RELEASE))
    driver.settle()


@pytest.mark.parametrize("seed", range(40))
def test_random_hostile_frames_never_make_the_mesh_raise_or_spin(seed):
    random = Random(seed)
    driver = Driver(random)
    names = ["a", "g", "h", "i"]
    hostile = HostileNeighbour(random, names)
    for _ in range(150):
        peer = random.choice("ghi")
        drawn = random.random()
        if peer not in driver.budgets or drawn < 0.02:
            driver.link_up(peer, random.choice((0, 0, 1, 3_000, 1 << 20)))
            if random.random() < 0.8:
                hello = Hello(
                    1,
                    peer,
                    1,
                    0,
                    1,
                    random.random() < 0.5,
                    medium=random.randrange(4),
                    release=RELEASE,
                )
                driver.receive_records(peer, hello)
            driver.mesh.neighbours.set_medium(random.randrange(3), driver.now_ns)
        elif drawn < 0.04:
            driver.link_down(peer)
        elif drawn < 0.1:
            driver.budgets[peer] = random.choice((0, 1, 3_000, 1 << 20))
        elif drawn < 0.2:
            options = {"to": "x", "lifetime_ms": 900} if random.random() < 0.3 else {}
            qos = 1 if options else random.randrange(2)
            driver.mesh.publish(
                "t", bytes(random.randrange(3_000)), driver.now_ns, **grouped(qos=qos, **options)
            )
        elif drawn < 0.4:
            driver.wait(random.choice((1, 40, 100, 600, 3_000)))
        else:
            driver.receive(peer, hostile.frame())
        driver.settle()
    driver.wait(30_000)
    introduce(driver, "j")
    driver.take_events()
    driver.mesh.publish("u", b"own", driver.now_ns, Policy(qos=1))
    sent = driver.sent["j"]
    driver.settle()
    assert driver.delivered() == [b"own"]
    assert driver.sent["j"] > sent


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("budget", [0, pytest.param(1, marks=pytest.mark.long), 1 << 20])
@pytest.mark.parametrize("only", [None, Header, *KINDS], ids=lambda of: of and of.__name__)
def test_memory_stays_bounded_under_hostile_records(small_limits, budget, only):
    random = Random(budget)
    driver = Driver(random)
    hostile = HostileNeighbour(random, ["a", "g", "h"], only=only)
    introduce(driver, "g")
    introduce(driver, "h", budget=budget)
    for step in range(400):
        if "h" not in driver.budgets:
            introduce(driver, "h", budget=budget)
        driver.receive_records("g", frame.encode_record(frame.PONG, bytes(8)))
        for _ in range(4):
            driver.receive("h", hostile.frame())
        driver.wait(random.choice((0, 1, 20, 200)))
        if step % 100 == 99:
            driver.take_events()
            assert {path: size for path, size in containers(driver.mesh) if size > 120} == {}


@pytest.mark.long
@pytest.mark.parametrize("strength", list(TagStrength))
@pytest.mark.parametrize("only", [None, Header])
def test_memory_stays_bounded_under_bundles_with_valid_tags(
    small_limits, monkeypatch, tmp_path, strength, only
):
    monkeypatch.setattr("flockmq_broker.security.acl.permissions.CACHED_TOPICS_MAX", 20)
    monkeypatch.setattr("flockmq_broker.mesh.repair.certificate_requests.PARKED_RECORDS_MAX", 20)
    monkeypatch.setattr(
        "flockmq_broker.mesh.repair.certificate_requests.CERTIFICATE_REQUESTS_MAX", 20
    )
    fleet, other_fleet = FleetIdentities(tmp_path), FleetIdentities(tmp_path / "other", "other")
    authenticators = {name: fleet.seals(name, strength) for name in "ah"}
    random = Random(7)
    driver = Driver(random, authenticator=authenticators["a"])
    both = [authenticators["h"], other_fleet.seals("h", strength)]
    hostile = HostileNeighbour(random, ["a", "g", "h"], only=only, authenticators=both)
    for _ in range(400):
        if "h" not in driver.budgets:
            introduce(driver, "h")
        for _ in range(4):
            driver.receive("h", hostile.frame())
        driver.wait(random.choice((0, 1, 20, 200)))
    driver.take_events()
    state = driver.mesh._state
    if only is Header:
        assert state.counters["tags_refused"] > 100
        if strength is TagStrength.SIGNED:
            assert {
                origin for origin, _ in (*state.streams.best_effort, *state.streams.reliable)
            } <= {"h"}
    assert {path: size for path, size in containers(state.certificate_requests) if size > 20} == {}
    assert {path: size for path, size in containers(driver.mesh) if size > 120} == {}


NESTED = b"\x91" * 50_000 + b"\x01"


@pytest.mark.parametrize("kind", [1, 2, 6, 7, 8, 9, 10, 12, 13, 16, 17, 18])
def test_deeply_nested_record_is_a_bad_frame(kind):
    driver = Driver(Random(1))
    introduce(driver, "h")
    for body in (NESTED, with_nested_field(kind)):
        driver.receive_records("h", frame.encode_record(kind, body))
    driver.settle()
    assert driver.violations()


def with_nested_field(kind):
    """Return the body of a valid record with an additional field, which is a deeply nested array."""
    classes = {control._KINDS[each]: each for each in KINDS}
    if kind not in classes:
        return NESTED
    neighbour = HostileNeighbour(Random(1), "a", only=Header)
    body = control._encoder.encode(neighbour.control(classes[kind]))
    return bytes((body[0] + 1,)) + body[1:] + NESTED


def bundle(origin, sequence, topic="t", incarnation=1, nested=b"", **options):
    body, _ = encode_body([Message(5 << 16, 2, 0, 0, topic, b"%d" % sequence)])
    if nested:  # after empty properties
        body = bytes((body[0], body[1] + 2)) + body[2:] + b"\xc4\x00" + nested
    header = Header(origin, 5, incarnation, sequence, 1, 5 << 16, 0, len(body), **options)
    return frame.encode_bundle(encode_header(header), body, frame.NO_EXPIRY, 0)


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="Python 3.14 can skip so many levels")
def test_deeply_nested_body_is_a_bad_frame():
    driver = Driver(Random(1))
    introduce(driver, "h")
    driver.receive_records("h", bundle("o", 1, nested=NESTED))
    driver.settle()
    assert "recursion" in driver.violations()[0]
    assert not driver.delivered()


@pytest.mark.parametrize("topic", ["local/x", "local", "mesh/v1/a/b", "$SYS/x"])
def test_private_topics_are_rejected_from_neighbours(topic):
    driver = Driver(Random(1))
    introduce(driver, "h")
    driver.receive_records("h", bundle("o", 1, topic=topic))
    driver.receive_records("h", Entries([(topic, b"x", 1, 0, 5 << 16, "o")]))
    driver.settle()
    assert len(driver.violations()) == 2
    assert not driver.delivered()
    with pytest.raises(ValueError, match="must not leave its device"):
        driver.mesh.publish(topic, b"x", driver.now_ns)


@pytest.mark.parametrize("name", ["", "Ab", "o\n", "o\0", "é", "\x1b[2J", "o" * 33])
def test_invalid_device_names_are_rejected(name):
    driver = Driver(Random(1))
    introduce(driver, "h")
    rows = [
        Digest(True, True, False, 0, 0, 0, [(name, 5, 1, 1, 0, 0)]),
        IHave([(name, 5, 1, 1, 1)]),
        Entries([("t", b"x", 1, 0, 5, name)]),
        Ack(name, 1, "a", 1, False, 1),
        NoRoute("a", 1, name, 1, False),
        bundle(name, 1),
    ]
    for row in rows:
        driver.receive_records("h", row)
    driver.link_up("i")
    driver.receive_records("i", Hello(1, name, 1, 0, 1, True, release=RELEASE))
    driver.settle()
    assert len(driver.violations()) == len(rows) + 1
    assert all(reason.isprintable() and len(reason) < 200 for reason in driver.violations())


def test_neighbour_with_wrong_name_is_disconnected_once_and_then_ignored():
    driver = Driver(Random(1))
    driver.link_up("h")
    driver.receive_records(
        "h", *[Hello(1, "x" * 4_000, 1, 0, 1, True, release=RELEASE)] * 10, bundle("o", 1)
    )
    driver.receive_records("h", Hello(1, "h", 1, 0, 1, True, release=RELEASE))
    driver.settle()
    (reason,) = driver.violations()
    assert len(reason) < 200
    assert driver.mesh.statistics().counters["links_closed"] == 1
    assert not driver.delivered()


def test_records_after_the_one_that_closed_the_link_are_ignored(monkeypatch):
    """They may be hundreds of bundles, each with a signature to check."""
    driver, handled, original = Driver(Random(1)), [], RecordDispatcher.dispatch
    monkeypatch.setattr(
        RecordDispatcher, "dispatch", lambda *given: (handled.append(given), original(*given))
    )
    driver.link_up("h")
    driver.receive_records(
        "h", Hello(1, "x", 1, 0, 1, True, release=RELEASE), *[Ping(1, 0, 0)] * 50
    )
    assert len(handled) == 1
    assert driver.mesh.statistics().counters["links_closed"] == 1


REQUESTS = {
    "pings": Ping(1, 0, 0),
    "hellos": Hello(1, "h", 1, 0, 1, False, release=RELEASE),
    "bundle requests": BundleRequest([("a", 5, 0, 0, 9, 9)] * 300),
    "digest requests": frame.encode_record(frame.DIGEST_REQUEST, b""),
    "digests": Digest(True, True, False, 0, 0, 0, []),
    "grafts and prunes": GraftPrune(["g"] * 500, []),
}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", REQUESTS)
def test_neighbour_that_sends_requests_without_end_is_disconnected(kind):
    driver = Driver(Random(1))
    introduce(driver, "h", "g")
    for number in range(1_000):
        driver.mesh.publish("t", b"%d" % number, driver.now_ns, Policy(qos=1))
        driver.settle()
        driver.receive_records("g", bundle(f"o{number}", 1))
    sent = 0
    while "h" in driver.budgets and sent < WORK_MAX // WORK_REQUEST + 20:
        sent += 1
        driver.receive_records("h", *[REQUESTS[kind]] * (1 if kind == "bundle requests" else 30))
        driver.turn()
    assert "h" not in driver.budgets
    assert f"too many bad frames, the last: too many {kind}" in driver.violations()
    assert len(driver.delivered()) == 2_000


def test_every_requested_range_is_answered():
    driver = Driver(Random(1))
    introduce(driver, "h")
    for number in range(9):
        driver.mesh.publish("t", b"%d" % number, driver.now_ns, Policy(qos=1))
        driver.settle()
    driver.now_ns += 100_000_000  # the bundles have left the link
    driver.receive_records(
        "h", BundleRequest([("a", 5, 1, 1, 1, 2), ("a", 5, 1, 4, 1, 6), ("b", 5, 0, 0, 9, 9)])
    )
    assert [position[1] for _, position in driver.mesh._state.peers["h"].resends] == [2, 5, 6]


def test_false_incarnation_in_a_digest_does_not_separate_honest_devices():
    driver = Driver(Random(1))
    introduce(driver, "h")
    high = 2 * INCARNATION_KNOWN_MAX - 1
    driver.receive_records("h", Digest(True, True, False, 0, 0, 0, [("g", 5, high, 1, 0, 0)]))
    driver.receive_records("h", bundle("g", 1, incarnation=high))
    driver.link_up("g")
    (data,) = driver.mesh.frames_to_send("g", 1 << 20, driver.now_ns)
    hello = decode_control(*frame.decode_frame(data)[0])
    assert hello.known == INCARNATION_KNOWN_MAX


def test_incarnations_from_digests_are_remembered_within_a_limit(small_limits):
    driver = Driver(Random(1))
    introduce(driver, "h")
    for number in range(200):
        rows = [(f"y{number}", 5, 7, 1, 0, 0)]
        driver.receive_records("h", Digest(True, True, False, 0, 0, 0, rows))
    assert driver.mesh._state.streams.known_incarnation("y199") == 7
    assert len(driver.mesh._state.streams.incarnations) == 40


def test_neighbour_with_clock_near_the_limit_does_not_block_publishing():
    driver = Driver(Random(1))
    driver.link_up("h")
    driver.receive_records("h", Hello(1, "h", 1, 0, CLOCK_ADOPTED_MAX - 1, True, release=RELEASE))
    driver.settle()
    for _ in range(9):
        clock = driver.mesh.publish("t", b"x", driver.now_ns, Policy(qos=1))
        driver.settle()
    assert CLOCK_ADOPTED_MAX - (1 << 16) <= clock < CLOCK_MAX
    honest = Driver(Random(2))
    introduce(honest, "h")
    honest.receive_records("h", Hello(1, "h", 1, 0, CLOCK_ADOPTED_MAX, True, release=RELEASE))
    assert honest.mesh.clock(honest.now_ns) < CLOCK_ADOPTED_MAX
    driver.mesh.set_wall_clock(1 << 70, driver.now_ns, synchronised=True)
    assert driver.mesh.publish("t", b"x", driver.now_ns) < CLOCK_MAX


def test_neighbour_that_does_not_read_causes_no_busy_loop():
    driver = Driver(Random(1))
    introduce(driver, "g", "h")
    del driver.budgets["h"]  # like a radio that accepts nothing: the driver asks for no frames
    driver.receive_records("h", GraftPrune([], ["g"]))
    for number in range(1, 30):
        driver.receive_records("g", bundle("g", number))
        driver.wait(50)
    driver.wait(10_000)
    assert driver.mesh._state.peers["h"].closing


def test_gap_in_a_stream_without_room_causes_no_busy_loop(small_limits):
    driver = Driver(Random(1))
    introduce(driver, "h")
    for number in range(SMALL["STREAMS_MAX"]):
        driver.receive_records("h", bundle(f"o{number}", 1))
    driver.receive_records("h", Digest(True, True, False, 0, 0, 0, [("ghost", 5, 1, 9, 1, 5)]))
    for _ in range(60):
        driver.receive_records("h", frame.encode_record(frame.PONG, b""))
        driver.wait(500)
    assert not driver.mesh._state.repair._gaps


@pytest.mark.long
def test_thousand_reconnects_leak_nothing_and_lose_nothing():
    driver = Driver(Random(1))
    introduce(driver, "g")
    driver.mesh.publish("t", b"call", driver.now_ns, Policy(qos=1, to="h", lifetime_ms=600_000))
    for number in range(1, 1_001):
        driver.link_up("h", number % 3 * 1_000)
        if number % 5:
            driver.receive_records("h", Hello(1, "h", 1, 0, 1, bool(number % 2), release=RELEASE))
            driver.receive_records("h", IHave([(f"z{number}", lane, 1, 1, 1) for lane in (2, 5)]))
        driver.receive_records("g", bundle("g", number))
        driver.settle()
        driver.link_down("h")
    assert max(size for _, size in containers(driver.mesh)) < 5_000
    assert driver.delivered() == [b"%d" % number for number in range(1, 1_001)]


def test_unrequested_history_is_accepted_up_to_the_size_of_a_log(small_limits):
    restored = RestoredState(2, passed={("o", 5): (1, 10_000)}, first_boot=False)
    driver = Driver(Random(1), restored)
    introduce(driver, "h")
    for number in range(1, 200):
        driver.receive_records("h", bundle("o", number))
    assert len(driver.mesh._state.streams.reliable["o", 5]._rebuilt) == SMALL["LOG_BUNDLES_MAX"]
    driver.receive_records("h", bundle("o", 10_001))
    driver.settle()
    assert driver.delivered()[-1] == b"10001"


def test_control_queue_of_neighbour_that_does_not_read_is_limited_in_bytes(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.link.frame_builder.CONTROL_BYTES_MAX", 10_000)
    driver = Driver(Random(1))
    introduce(driver, "h", budget=0)
    peer = driver.mesh._state.peers["h"]
    for _ in range(100):
        peer.send_record(frame.encode_record(frame.PONG, bytes(995)))
    assert sum(map(len, peer.frame_builder.control)) <= 10_000
    driver.budgets["h"] = 1 << 20
    driver.settle()
    assert driver.sent["h"] and not peer.frame_builder.control
    peer.send_record(frame.encode_record(frame.PONG, bytes(9_000)))
    assert peer.frame_builder.control
