"""Invalid and excessive reconciliation records cost bounded work and memory, and in the end the link."""

from random import Random

import pytest

from flockmq_broker.mesh.events import CloseLink, ProtocolViolation, RestoredState
from flockmq_broker.mesh.limits import (
    MS,
    RANGES_MAX,
    RECONCILE_WORK_MAX,
    RECONCILE_WORK_MS,
)
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import (
    Digest,
    Entries,
    EntryRequest,
    Hello,
    Ranges,
    decode_control,
    encode_control,
    pack_sums,
)
from flockmq_broker.mesh.wire.frame import encode_frame
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.releases import RELEASE

NOW_NS = 10**12
WALL_MS = 1_700_000_000_000
CLOCK = WALL_MS << 16


def mesh_with_neighbour(count=0):
    """Return a mesh with `count` retained values that has received hello and digest of its neighbour h."""
    retained = {f"r/{n}": RetainedEntry(0, CLOCK + n, "o", b"v", 1) for n in range(count)}
    restored = RestoredState(2, CLOCK, retained=retained, first_boot=False)
    mesh = Mesh("a", Random(1), now_ns=NOW_NS, wall_ms=WALL_MS, restored=restored)
    mesh.link_up("h", NOW_NS)
    mesh.neighbours.disable_window("h")  # h answers no ping
    receive(mesh, Hello(1, "h", 1, 0, CLOCK, True, release=RELEASE))
    receive(mesh, Digest(True, True, False, 0, mesh.retained.hash, 0, []))
    mesh.frames_to_send("h", 1 << 24, NOW_NS)
    take_events(mesh)
    return mesh


def receive(mesh, control, now_ns=NOW_NS):
    mesh.receive("h", encode_frame([encode_control(control)]), now_ns)


def take_events(mesh):
    found = []
    while mesh.events:
        event = mesh.events.popleft()
        found.append(event)
    return found


def answers(mesh, now_ns=NOW_NS):
    """Return the reconciliation messages that the mesh sends now."""
    records = []
    while frames := mesh.frames_to_send("h", 1 << 20, now_ns):
        records += [record for data in frames for record in frame.decode_frame(data)]
    kinds = (frame.RANGES, frame.ENTRIES, frame.ENTRY_REQUEST)
    return [decode_control(kind, body) for kind, body in records if kind in kinds]


def different_sums(seed=0):
    return pack_sums([Random(seed).getrandbits(64) for _ in range(16)])


def test_ranges_are_not_divided_beyond_a_single_key():
    mesh = mesh_with_neighbour(50)
    within, rounds = (0, 0), 0
    while True:
        receive(mesh, Ranges(0, [(*within, different_sums(rounds))], []))
        (ranges,) = answers(mesh)
        if not ranges.sums:
            break
        within = ranges.sums[0][:2]
        rounds += 1
    assert rounds < 3
    receive(mesh, Ranges(0, [(15, 0, different_sums())], []))
    (ranges,) = answers(mesh)
    assert not ranges.sums
    assert ranges.lists == [(16, digit, []) for digit in range(16)]
    for digits, prefix in ((16, 0), (-1, 0), (2, 256), (2, -1)):
        receive(mesh, Ranges(0, [(digits, prefix, different_sums())], []))
        assert isinstance(take_events(mesh)[-1], ProtocolViolation)


@pytest.mark.parametrize(
    "record",
    [
        Ranges(0, [(0, 0, b"short")], []),
        Ranges(0, [], [(1, 0, [(1 << 63, 0, 5, "o")])]),
        Ranges(0, [], [(0, 0, [(n, 0, 5, "o") for n in range(17)])]),
        Ranges(0, [], [(17, 0, [])]),
        Ranges(0, [], [(1, 16, [])]),
        Ranges(0, [], [(16, n, []) for n in range(RANGES_MAX + 1)]),
        EntryRequest(0, list(range(RANGES_MAX + 1)), []),
        Entries([("t", b"", 1, 0, 0, "o")]),
        Entries([("#", b"", 1, 0, 5, "o")]),
        Entries([("t", b"", 3, 0, 5, "o")]),
    ],
)
def test_invalid_record_is_reported_and_changes_nothing(record):
    mesh = mesh_with_neighbour(5)
    before = dict(mesh.retained.items())
    receive(mesh, record)
    assert any(isinstance(event, ProtocolViolation) for event in take_events(mesh))
    assert dict(mesh.retained.items()) == before
    assert not answers(mesh)


def test_repeated_question_is_queued_once():
    mesh = mesh_with_neighbour(300)
    for seed in range(50):
        receive(mesh, Ranges(0, [(0, 0, different_sums(seed))], []))
    assert len(mesh._state.peers["h"].exchange.ranges_due) == 16
    for _ in range(50):
        receive(mesh, EntryRequest(0, [text_hash("r/1")] * 100, [text_hash("r/2")] * 100))
    assert len(mesh._state.peers["h"].exchange.entries_due) == 2


@pytest.mark.long
def test_neighbour_that_keeps_asking_is_disconnected():
    mesh = mesh_with_neighbour(2_000)
    sent = 0
    for _ in range(RECONCILE_WORK_MAX // 2_000 + 10):
        receive(mesh, Ranges(0, [], [(0, 0, [])]))
        sent += sum(len(a.entries) for a in answers(mesh) if isinstance(a, Entries))
        seen = take_events(mesh)
        if any(isinstance(event, CloseLink) for event in seen):
            break
    assert sent <= RECONCILE_WORK_MAX
    assert isinstance(seen[-1], CloseLink)
    assert mesh.statistics().counters["bad_frames"] == 8


@pytest.mark.long
def test_neighbour_may_ask_again_in_the_next_time_window():
    mesh = mesh_with_neighbour(2_000)
    while not take_events(mesh):
        receive(mesh, Ranges(0, [], [(0, 0, [])]))
        answers(mesh)
    later_ns = NOW_NS + RECONCILE_WORK_MS * MS
    receive(mesh, Ranges(0, [], [(0, 0, [])]), later_ns)
    assert sum(len(a.entries) for a in answers(mesh, later_ns)) == 2_000


@pytest.mark.slow
def test_queues_for_neighbour_that_does_not_read_are_bounded(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.link.map_exchange.RECONCILE_DUE_MAX", 1_000)
    mesh = mesh_with_neighbour(200)
    for first in range(0, 2_000, 100):
        prefixes = range(first, first + 100)
        receive(mesh, Ranges(0, [(12, prefix, different_sums()) for prefix in prefixes], []))
        lists = [(12, prefix, [(prefix << 16, 1, CLOCK, "o")]) for prefix in prefixes]
        receive(mesh, Ranges(0, [], lists))
    assert take_events(mesh) == []
    exchange = mesh._state.peers["h"].exchange
    assert len(exchange.ranges_due) == len(exchange.unknown) == 1_000


def test_horizon_far_in_the_future_deletes_nothing():
    mesh = mesh_with_neighbour(5)
    receive(mesh, Ranges((1 << 59) - 1, [], [(0, 0, [])]))
    (entries,) = [a for a in answers(mesh) if isinstance(a, Entries)]
    assert len(entries.entries) == len(mesh.retained) == 5


def test_older_value_from_neighbour_does_not_cancel_sending_the_newer_one():
    mesh = mesh_with_neighbour(5)
    receive(mesh, EntryRequest(0, [], [text_hash("r/1"), text_hash("r/2")]))
    receive(
        mesh,
        Entries([("r/1", b"older", 1, 0, CLOCK - 9, "o"), ("r/2", b"v", 1, 0, CLOCK + 2, "o")]),
    )
    (entries,) = answers(mesh)
    assert [row[0] for row in entries.entries] == ["r/1"]


def test_floor_field_of_a_neighbour_deletes_nothing():
    mesh = mesh_with_neighbour(0)
    old = RetainedEntry(0, CLOCK - (20 * 24 * 3600 * 1000 << 16), "o", b"v", 1)
    mesh.retained.merge("old", old)
    receive(mesh, Digest(True, True, False, 0, 0, CLOCK, []))
    receive(mesh, Ranges(0, [], [(0, 0, [])]))
    assert mesh.retained.get("old") == old
    receive(mesh, Ranges(CLOCK, [], [(0, 0, [])]))
    assert mesh.retained.get("old") == old
