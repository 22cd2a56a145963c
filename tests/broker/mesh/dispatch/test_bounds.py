"""Invalid or excessive input from neighbours, publishers and clocks costs bounded work and memory."""

from contextlib import closing
from random import Random

import pytest

from flockmq_broker.mesh.clocks.clock import HybridClock
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import (
    DeliveryEvent,
    MeshChanges,
    OwnBundle,
    ProtocolViolation,
    RestoredState,
)
from flockmq_broker.mesh.limits import (
    CLOCK_MAX,
    FORK_INCARNATIONS_MAX,
    INCARNATION_JITTER,
    INCARNATION_KNOWN_MAX,
    LOG_BUNDLES_MAX,
    MS,
    RETAINED_ENTRIES_MAX,
    RETAINED_MERGED_BYTES_MAX,
    STREAMS_MAX,
    TURN_BYTES_MAX,
    WORK_MAX,
    WORK_REQUEST,
)
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.mesh.state_machine import Mesh, MeshFullError
from flockmq_broker.mesh.tables.known_forks import KnownForks
from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
from flockmq_broker.mesh.wire.bundle import (
    Header,
    InvalidBundleError,
    Message,
    decode_header,
    encode_body,
    encode_header,
)
from flockmq_broker.mesh.wire.control import (
    BundleRequest,
    Digest,
    Hello,
    TallyRequest,
    encode_control,
)
from flockmq_broker.mesh.wire.frame import (
    DIGEST_REQUEST,
    NO_EXPIRY,
    encode_bundle,
    encode_credit,
    encode_frame,
    encode_record,
)
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.storage.store.state_store import Store

NOW_NS = 10**12


def new_mesh(restored=None):
    return Mesh(
        "a",
        Random(1),
        now_ns=NOW_NS,
        wall_ms=1_700_000_000_000,
        restored=restored or RestoredState(),
    )


def mesh_with_neighbour(restored=None, *, known=0, clock=1):
    mesh = new_mesh(restored)
    mesh.link_up("h", NOW_NS)
    mesh.neighbours.disable_window("h")  # h answers no ping
    receive(mesh, Hello(1, "h", 1, known, clock, True, release=RELEASE))
    return mesh


def receive(mesh, control, now_ns=NOW_NS):
    """Give the mesh a record from its neighbour h."""
    record = control if isinstance(control, bytes) else encode_control(control)
    mesh.receive("h", encode_frame([record]), now_ns)


def digest(*entries, first=True, more=False):
    return Digest(first, True, more, 0, 0, 0, list(entries))


def take_events(mesh):
    found = []
    while mesh.events:
        event = mesh.events.popleft()
        found.append(event)
    return found


def bundle(origin, incarnation, sequence, payload=b"x", **header):
    body, compressed = encode_body([Message(5 << 16, 2, 0, 0, "t", payload)])
    head = Header(
        origin, 5, incarnation, sequence, 1, 5 << 16, 0, len(body), compressed=compressed, **header
    )
    return encode_bundle(encode_header(head), body, NO_EXPIRY, 0)


def publish_and_store_twice(directory, mesh_of):
    """Publish on a mesh with a real store, and again after a restart. No number may be too large for the store."""
    for _ in range(2):
        with closing(Store(directory)) as store:
            mesh = mesh_of(store.boot())
            mesh.publish("t", b"x", NOW_NS, Policy(qos=1))
            mesh.finish_bundles(NOW_NS)
            store.commit(mesh.take_changes())


@pytest.mark.parametrize("clock", [CLOCK_MAX, 2**63 - 1, 2**64 - 1])
def test_hello_with_impossible_clock_is_rejected(tmp_path, clock):
    publish_and_store_twice(tmp_path, lambda restored: mesh_with_neighbour(restored, clock=clock))
    assert any(
        isinstance(event, ProtocolViolation)
        for event in take_events(mesh_with_neighbour(clock=clock))
    )


@pytest.mark.parametrize("incarnation", [-1, 0, 2**32, 2**64 - 1])
def test_hello_with_impossible_incarnation_is_rejected(incarnation):
    mesh = new_mesh()
    mesh.link_up("h", NOW_NS)
    receive(mesh, Hello(1, "h", incarnation, 0, 1, True, release=RELEASE))
    assert [type(event) for event in take_events(mesh)] == [ProtocolViolation]


@pytest.mark.parametrize("known", [INCARNATION_KNOWN_MAX, 2**32 - 2, 2**64 - 1])
def test_hello_cannot_exhaust_incarnations(tmp_path, known):
    publish_and_store_twice(tmp_path, lambda restored: mesh_with_neighbour(restored, known=known))
    assert (
        mesh_with_neighbour(known=known).incarnation <= INCARNATION_KNOWN_MAX + INCARNATION_JITTER
    )


@pytest.mark.parametrize("number", [2**32, 2**63, 2**64 - 1, -1])
def test_digest_with_extreme_positions_does_not_overflow_the_store(tmp_path, number):
    def mesh_of(restored):
        mesh = mesh_with_neighbour(restored)
        receive(mesh, digest(("x", 5, number, number, 0, 0)))
        receive(mesh, digest(("h", 5, 1, 1, number, number)))
        for step in range(200):
            mesh.handle_timer(NOW_NS + step * 100 * MS)
        return mesh

    publish_and_store_twice(tmp_path, mesh_of)


@pytest.mark.parametrize("number", [2**32 + 1, 2**63, 2**64 - 1, -1])
def test_digest_with_impossible_positions_is_rejected(number):
    mesh = mesh_with_neighbour()
    receive(mesh, digest(("x", 5, number, number, 0, 0)))
    receive(mesh, digest(("h", 5, 1, 1, number, number)))
    assert [type(event) for event in take_events(mesh)] == [ProtocolViolation] * 2


def test_digests_raise_incarnation_at_most_once_per_session():
    mesh = mesh_with_neighbour()
    before = mesh.incarnation
    for _ in range(50):
        receive(mesh, digest(("a", 5, mesh.incarnation, 10**6, 0, 0)))
    assert before < mesh.incarnation <= before + INCARNATION_JITTER


@pytest.mark.long
def test_streams_are_limited_when_digests_keep_naming_new_ones():
    mesh = mesh_with_neighbour(RestoredState(first_boot=False))
    now_ns = NOW_NS
    for number in range(3):
        for page in range(19):
            rows = [(f"{number}-{page}-{row}", 5, 1, 5, 1, 5) for row in range(1_000)]
            receive(mesh, digest(*rows, first=page == 0, more=True), now_ns)
        receive(mesh, digest(first=False), now_ns)
        for _ in range(20):
            now_ns += 1_000 * MS
            mesh._state.peers["h"].last_received_ns = now_ns
            mesh.handle_timer(now_ns)
        take_events(mesh)
    assert mesh.statistics().streams <= STREAMS_MAX


@pytest.mark.slow
def test_request_that_repeats_a_stream_is_answered_once():
    mesh = mesh_with_neighbour()
    for _ in range(200):
        mesh.publish("t", b"x", NOW_NS, Policy(qos=1))
        mesh.finish_bundles(NOW_NS)
    mesh._state.peers["h"].outbox.clear()
    receive(mesh, BundleRequest([("a", 5, 0, 0, 9, 9)] * 500))
    assert len(mesh._state.peers["h"].resends) == 200


@pytest.mark.long
def test_queued_resends_hold_no_bundles_in_memory():
    mesh = mesh_with_neighbour()
    mesh.receive("h", encode_frame([encode_credit(1 << 40)]), NOW_NS)
    for _ in range(3):
        for _ in range(2_000):
            mesh.publish("t", bytes(9_000), NOW_NS, Policy(qos=1))
            mesh.finish_bundles(NOW_NS)
            mesh.take_changes()
            mesh.frames_to_send("h", 1 << 20, NOW_NS)
        take_events(mesh)
        receive(mesh, BundleRequest([("a", 5, 0, 0, 2**31, 2**62)]))
    assert set(mesh._state.peers["h"].resends.values()) == {None}
    assert mesh.frames_to_send("h", 1 << 20, NOW_NS)


@pytest.mark.slow
def test_evicted_bundles_leave_the_expiry_index():
    log = BundleLog()
    for sequence in range(1, 3 * LOG_BUNDLES_MAX // 10):
        header = Header("o", 5, 1, sequence, 1, 5, 10**8, 5_000)
        log.add(EncodedBundle(header, b"h" * 50, bytes(5_000), NOW_NS + 10**14, 0))
    assert sum(map(len, log._expiry.values())) == len(log)


def test_inconsistent_incarnation_chain_is_refused_before_it_can_hang_the_log():
    header = Header("o", 5, 1, 1, 1, 5, 0, 1, closes=(1, 3))
    with pytest.raises(InvalidBundleError, match="closes an earlier incarnation"):
        decode_header(encode_header(header))


def test_bytes_published_in_one_turn_are_limited_on_local_topics_too():
    mesh = new_mesh()
    for _ in range(TURN_BYTES_MAX // 100_100):
        mesh.publish("local/x", bytes(100_000), NOW_NS, Policy(local=True))
    with pytest.raises(MeshFullError, match="published at once"):
        mesh.publish("local/x", bytes(100_000), NOW_NS, Policy(local=True))
    mesh.finish_bundles(NOW_NS)
    mesh.publish("local/x", bytes(100_000), NOW_NS, Policy(local=True))


def test_forged_bundle_in_own_name_does_not_suppress_own_messages():
    mesh = mesh_with_neighbour(RestoredState(first_boot=False))
    receive(mesh, bundle("a", 99, 1, closes_lost=True))
    mesh.publish("t", b"real", NOW_NS, Policy(qos=1))
    mesh.finish_bundles(NOW_NS)
    delivered = [
        m.payload for e in take_events(mesh) if isinstance(e, DeliveryEvent) for m in e.messages
    ]
    assert b"real" in delivered


@pytest.mark.long
def test_deletions_of_missing_topics_evict_no_values():
    mesh = new_mesh()
    mesh.publish("keep", b"v", NOW_NS, Policy(qos=1, retained=True))
    for number in range(RETAINED_ENTRIES_MAX + 5):
        mesh.publish(f"d/{number}", b"", NOW_NS, Policy(qos=1, retained=True))
        if number % 1_000 == 0:
            mesh.finish_bundles(NOW_NS)
            mesh.take_changes()
            take_events(mesh)
    assert mesh.retained.get("keep").payload == b"v"
    assert len(mesh.retained) <= RETAINED_ENTRIES_MAX


@pytest.mark.slow
def test_byte_limit_holds_for_growing_values_and_evictions_are_reported_once():
    held = RetainedMap()
    for number in range(500):
        held.merge(f"{number}", RetainedEntry(0, 5, "o", b"x", 1))
    for number in range(500):
        held.merge(f"{number}", RetainedEntry(0, 6, "o", bytes(256 * 1024), 1))
    assert held._bytes <= RETAINED_MERGED_BYTES_MAX
    evicted = {topic for topic in held.take_evicted() if topic not in held}
    assert len(evicted) == 500 - len(held)
    assert held.take_evicted() == []


@pytest.mark.long
def test_map_full_of_tombstones_accepts_values():
    held = RetainedMap()
    for number in range(RETAINED_ENTRIES_MAX):
        held.merge(f"d/{number}", RetainedEntry(0, 5 + number, "o", b"", 1))
    assert held.has_room("new", b"v")
    assert held.merge("new", RetainedEntry(0, 1, "o", b"v", 1))
    assert held.take_evicted() == ["d/0"]


def test_uncommitted_changes_merge_with_newer_ones():
    older = MeshChanges(
        own=[OwnBundle(3, (1, 1), b"", b"")], passed={("x", 3): (1, 1), ("y", 3): (1, 1)}
    )
    older.merge(
        MeshChanges(clock_bound=7, own=[OwnBundle(3, (1, 2), b"", b"")], passed={("x", 3): (1, 2)})
    )
    assert [own.position for own in older.own] == [(1, 1), (1, 2)]
    assert older.passed == {("x", 3): (1, 2), ("y", 3): (1, 1)}
    assert older.clock_bound == 7
    older.merge(MeshChanges(incarnation=9, own_replaced=True, own=[OwnBundle(3, (9, 1), b"", b"")]))
    assert [own.position for own in older.own] == [(9, 1)]


def test_clock_before_1970_still_advances():
    clock = HybridClock()
    clock.set_wall_clock(-5_000, NOW_NS, synchronised=False)
    assert 0 < clock.tick(NOW_NS) < clock.tick(NOW_NS)


def test_full_table_of_forks_takes_no_further_stream_but_follows_the_known_ones():
    forks, streams_max = KnownForks(RestoredState()), STREAMS_MAX // FORK_INCARNATIONS_MAX
    learnt = [forks.learn((f"o-{each}", 5), 2, (1, 1)) for each in range(streams_max + 1)]
    assert learnt == [True] * streams_max + [False]
    assert forks.learn(("o-0", 5), 2, (1, 2))


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (encode_record(DIGEST_REQUEST, b""), "too many digest requests"),
        (TallyRequest([("a", 5)]), "too many tally requests"),
    ],
    ids=["digests", "totals"],
)
def test_requests_count_towards_the_work_that_a_neighbour_may_cause(record, reason):
    mesh = mesh_with_neighbour()
    mesh._state.peers["h"].work_budget.charge(WORK_MAX - 10 * WORK_REQUEST, "", NOW_NS)
    for _ in range(11):
        receive(mesh, record)
    assert {event.reason for event in take_events(mesh)} == {reason}
