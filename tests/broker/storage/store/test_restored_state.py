"""A boot restores the state of the mesh, the MQTT sessions, and the relay log if it is on disk."""

import sqlite3
from contextlib import closing

import pytest

from flockmq_broker.base.errors import StateInUse, StoreFailed
from flockmq_broker.mesh.clocks.clock import ClockOffset
from flockmq_broker.mesh.events import Forgotten, MeshChanges, OwnBundle, RelayedBundle
from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX, STREAMS_MAX
from flockmq_broker.mesh.retained_map.retained_map import Proof, RetainedEntry
from flockmq_broker.mesh.wire.bundle import URGENT_PRIORITY, Header, encode_header, lane_of
from flockmq_broker.mesh.wire.fanout import LIMITED_FANOUT
from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.storage.store.tables.mesh import RANDOM_INCARNATION_MAX, TIMED_INCARNATION_MAX
from tests.broker.storage.store.state import boot, commit


def test_first_boot_restores_nothing(tmp_path):
    restored = boot(tmp_path)
    assert restored.first_boot
    assert 1 <= restored.incarnation <= TIMED_INCARNATION_MAX
    assert not (restored.own or restored.passed or restored.retained or restored.clock_bound)
    assert restored.clock_run is None


def test_only_the_owner_can_read_the_state_files(tmp_path):
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        store.checkpoint()
        modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
    assert {"lock", "mesh.sqlite", "mesh.sqlite-wal"} < modes.keys()
    assert set(modes.values()) == {0o600}


def test_state_directory_can_be_used_by_one_process_at_a_time(tmp_path):
    with closing(Store(tmp_path)), pytest.raises(StateInUse, match="in use by another"):
        Store(tmp_path)


def test_state_directory_that_is_a_file_is_reported(tmp_path):
    path = tmp_path / "state"
    path.write_text("")
    with pytest.raises(StoreFailed, match="cannot be used"):
        Store(path)


@pytest.mark.slow
def test_clocks_of_devices_that_are_gone_are_dropped(tmp_path):
    commit(tmp_path, MeshChanges(heard={f"d{n}": (1, n + 1) for n in range(STREAMS_MAX)}))
    commit(tmp_path, MeshChanges(heard={"new": (1, 1 << 59)}))
    heard = boot(tmp_path).heard
    assert len(heard) == STREAMS_MAX
    assert "new" in heard
    assert "d0" not in heard


def test_fetched_event_of_a_disk_whose_clock_was_ahead_ends_no_live_one(tmp_path):
    def event(position, at_ms):
        lane = lane_of(URGENT_PRIORITY, reliable=True)
        header = Header("a", lane, *position, 1, at_ms << 16 | LIMITED_FANOUT, 10_000, 4)
        return OwnBundle(lane, position, encode_header(header), b"body")

    expired, live, fetched = event((9, 2), 1), event((9, 3), 20_000), event((1, 2), 90_000)
    commit(tmp_path, MeshChanges(own=[expired, live, fetched]))
    assert boot(tmp_path).own == [expired._replace(body=b""), live, fetched]


def test_committed_state_is_restored(tmp_path):
    own = OwnBundle(3, (1, 1), b"head", b"body")
    entry = RetainedEntry(2, 77, "a", b"value", 1)
    changes = MeshChanges(
        clock_bound=99,
        clock_run=ClockOffset(-5, 6),
        heard={"b": (3, 1 << 59)},
        own=[own],
        passed={("a", 3): (1, 1)},
        retained={"t": entry},
    )
    first = commit(tmp_path, changes)
    restored = boot(tmp_path)
    assert restored.incarnation > first.incarnation
    assert not restored.first_boot
    assert restored.clock_bound == 99
    assert restored.clock_run == (-5, 6)
    assert restored.heard == {"b": (3, 1 << 59)}
    assert restored.own == [own]
    assert restored.passed == {("a", 3): (1, 1)}
    assert restored.retained == {"t": entry}


def test_certificates_are_restored_unless_deleted(tmp_path):
    last = (1 << 63) - 1
    commit(tmp_path, MeshChanges(certificates={1: b"old", 2: b"evicted"}))
    commit(
        tmp_path,
        MeshChanges(certificates={1: b"renewed", 2: None}),
        MeshChanges(certificates={last: b"new"}),
    )
    assert boot(tmp_path).certificates == {1: b"renewed", last: b"new"}


def test_write_times_are_restored_unless_deleted(tmp_path):
    commit(tmp_path, MeshChanges(write_times={"kept": (9, 1), "corrected": (8, 2)}))
    commit(tmp_path, MeshChanges(write_times={"kept": (9, 5), "corrected": None}))
    assert boot(tmp_path).write_times == {"kept": (9, 5)}


def test_expiry_of_an_own_bundle_moves_with_the_later_steps_of_the_clock(tmp_path):
    commit(tmp_path, MeshChanges(own_expiries={(3, 1, 1): 100, (3, 1, 2): 200}))
    commit(tmp_path, MeshChanges(postponed=-7, own_expiries={(3, 1, 2): 150}))
    assert boot(tmp_path).own_expiries == {(3, 1, 1): 93, (3, 1, 2): 150}


def test_purged_topic_is_not_restored(tmp_path):
    commit(
        tmp_path,
        MeshChanges(retained={"t": RetainedEntry(0, 1, "a", b"", 1)}),
        MeshChanges(retained={"t": None}),
    )
    assert boot(tmp_path).retained == {}


def test_large_value_that_is_evicted_in_the_turn_of_its_arrival_leaves_nothing(tmp_path):
    changes = MeshChanges()
    changes.retain("t", RetainedEntry(0, 1, "a", bytes(MESSAGE_BYTES_MAX + 1), 1))
    changes.proofs["t"] = Proof(b"head", b"body")
    changes.retain("t", None)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(changes)
        store.checkpoint()
    with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database:
        for table in ("retained", "retained_large", "proof"):
            assert not database.execute(f"SELECT * FROM {table}").fetchall()


# Own bundles.


def test_own_bundles_are_deleted_when_a_neighbour_has_them(tmp_path):
    bundles = [OwnBundle(3, (1, n), b"h", b"b") for n in (1, 2, 3)]
    commit(tmp_path, MeshChanges(own=bundles), MeshChanges(own_held={3: (1, 2), 5: (9, 9)}))
    assert boot(tmp_path).own == [bundles[2]]


def test_corrected_bundle_does_not_delete_the_newer_ones_before_it(tmp_path):
    """A bundle whose stamp was corrected is stored again, after newer ones."""
    bundles = [OwnBundle(3, (1, n), b"h", b"b") for n in (1, 2, 3, 1)]
    commit(tmp_path, MeshChanges(own=bundles))
    commit(tmp_path, MeshChanges(own_held={3: (1, 1)}))
    assert boot(tmp_path).own == bundles[1:3]


def test_size_of_own_bundles_that_no_neighbour_has_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.tables.mesh.STORED_BYTES_MAX", 50_000)
    bundles = [OwnBundle(lane, (1, n), b"h", bytes(1000)) for n in range(1, 101) for lane in (3, 5)]
    with closing(Store(tmp_path)) as store:
        store.boot()
        for begin in range(0, len(bundles), 10):
            store.commit(MeshChanges(own=bundles[begin : begin + 10]))
            store.checkpoint()
    own = boot(tmp_path).own
    assert 50 <= len(own) <= 60
    assert sorted(own) == sorted(bundles[-len(own) :])


def test_boot_restores_the_newest_own_bundles_of_all_lanes(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.tables.mesh.STORED_BUNDLES_MAX", 4)
    bundles = [OwnBundle(lane, (1, n), b"h", b"b") for n in range(1, 6) for lane in (3, 5)]
    with closing(Store(tmp_path)) as store:
        store.boot()
        for begin in range(0, len(bundles), 2):
            store.commit(MeshChanges(own=bundles[begin : begin + 2]))
            store.checkpoint()
    assert boot(tmp_path).own == bundles[-4:]


def test_own_bundles_are_replaced_when_the_incarnation_is_raised(tmp_path):
    renumbered = OwnBundle(3, (8, 1), b"h8", b"b")
    commit(
        tmp_path,
        MeshChanges(own=[OwnBundle(3, (1, 1), b"h", b"b")]),
        MeshChanges(incarnation=8, own_replaced=True, own=[renumbered]),
    )
    restored = boot(tmp_path)
    assert restored.own == [renumbered]
    assert restored.incarnation > 8


# MQTT sessions.


@pytest.mark.parametrize("older_ran", [False, True])
def test_expiry_and_wills_from_before_an_older_release_ran_do_not_count(tmp_path, older_ran):
    """That release leaves them as they were, whatever the clients do."""
    will = ("queue", ("c\0c", 1, 30, 0, 2, b"\0\1w", b"lost"))
    shared = ("queue", ("\0group\0t", 2, 0, 0, 2, b"\0\1t", b"work"))
    changes = [("open", ("c",)), ("expires", ("c", 60, 7)), will, shared]
    with closing(Store(tmp_path)) as store:
        raised = store.boot().incarnation + 5
        store.commit(MeshChanges(incarnation=raised), SessionChanges(False, False, changes))
        store.checkpoint()
    if older_ran:
        with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database, database:
            database.execute("UPDATE number SET value = value + 1 WHERE name = 'incarnation'")
    for _ in range(2):
        with closing(Store(tmp_path)) as store:
            store.boot()
            found = {session.client_id: session for session in store.sessions}
        assert (found["c"].expiry_s, found["c"].left_s) == ((NEVER_S, 0) if older_ran else (60, 7))
        assert ("c\0c" in found) is not older_ran


def test_restored_sessions_can_be_read_once(tmp_path):
    """The store keeps none, so that their messages are freed when the client has them."""
    with closing(Store(tmp_path)) as store:
        store.boot()
        opened = SessionChanges(whole=False, binding=False, changes=[("open", ("c",))])
        store.commit(MeshChanges(), opened)
    with closing(Store(tmp_path)) as store:
        store.boot()
        assert [session.client_id for session in store.sessions] == ["c"]
        assert list(store.sessions) == []


# The relay log.


def relayed(number, size_bytes=100):
    return RelayedBundle(b"h%d" % number, bytes(size_bytes), number)


def test_relayed_bundles_are_restored_only_if_the_relay_log_is_on_disk(tmp_path):
    commit(
        tmp_path,
        MeshChanges(relayed=[relayed(1), relayed(2)]),
        MeshChanges(relayed=[relayed(3)]),
        relay_log_on_disk=True,
    )
    restored = boot(tmp_path, relay_log_on_disk=True)
    assert restored.keeps_relayed
    assert restored.relayed == [relayed(1), relayed(2), relayed(3)]
    restored = boot(tmp_path)
    assert (restored.keeps_relayed, restored.relayed) == (False, [])
    assert boot(tmp_path, relay_log_on_disk=True).relayed == []


@pytest.mark.parametrize(("bytes_max", "bundles_max"), [(1_000, 100), (100_000, 9)])
def test_full_relay_log_drops_the_oldest_bundles(tmp_path, monkeypatch, bytes_max, bundles_max):
    monkeypatch.setattr("flockmq_broker.storage.store.tables.relay.STORED_BYTES_MAX", bytes_max)
    monkeypatch.setattr("flockmq_broker.storage.store.tables.relay.STORED_BUNDLES_MAX", bundles_max)
    for first in (0, 200):  # the second boot measures what the first one left
        turns = [
            MeshChanges(relayed=[relayed(number + n) for n in range(5)])
            for number in range(first, first + 195, 5)
        ]
        commit(tmp_path, *turns, relay_log_on_disk=True)
    restored = boot(tmp_path, relay_log_on_disk=True)
    assert restored.relayed == [relayed(number) for number in range(386, 395)]


def test_one_turn_can_relay_more_than_the_relay_log_holds(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.tables.relay.STORED_BUNDLES_MAX", 3)
    with closing(Store(tmp_path, relay_log_on_disk=True)) as store:
        store.boot()
        store.commit(MeshChanges(relayed=[relayed(number) for number in range(500)]))
        store.checkpoint()
        assert store._database._relay_table.load(store._database.connection) == [
            relayed(n) for n in (497, 498, 499)
        ]


def test_failed_checkpoint_adds_nothing_to_the_relay_log(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.tables.relay.STORED_BYTES_MAX", 2_100_000)
    with closing(Store(tmp_path, relay_log_on_disk=True)) as store:
        store.boot()
        store.commit(MeshChanges(relayed=[relayed(1)]))
        store._database.connection.execute("PRAGMA max_page_count = 1")
        store.commit(MeshChanges(relayed=[relayed(2, 1_000_000)]))
        with pytest.raises(StoreFailed, match="cannot be written"):
            store.checkpoint()
        store._database.connection.execute("PRAGMA max_page_count = 1000000")
        for number in (3, 4):
            store.commit(MeshChanges(relayed=[relayed(number, 1_000_000)]))
        store.checkpoint()
        left = store._database._relay_table.load(store._database.connection)
        assert left == [relayed(3, 1_000_000), relayed(4, 1_000_000)]


def test_properties_of_a_value_that_release_0_1_0_has_replaced_are_not_restored(tmp_path):
    values = {
        topic: RetainedEntry(0, 77, "a", b"old", 1, b"\x02\0\0\0\x01")
        for topic in ("kept", "replaced")
    }
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(retained=values))
        store.checkpoint()
    with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database, database:
        row = ("replaced", 0, 78, "a", b"new", 1)
        database.execute("INSERT OR REPLACE INTO retained VALUES (?, ?, ?, ?, ?, ?)", row)
    restored = boot(tmp_path).retained
    assert restored == {"kept": values["kept"], "replaced": RetainedEntry(0, 78, "a", b"new", 1)}


def test_first_incarnation_rises_with_a_plausible_clock(tmp_path, monkeypatch):
    def first_at(wall_ms):
        monkeypatch.setattr("time.time_ns", lambda: wall_ms * 1_000_000)
        with closing(Store(tmp_path / str(wall_ms))) as store:
            return store.boot().incarnation

    now_ms = 1_800_000_000_000
    assert first_at(0) <= RANDOM_INCARNATION_MAX < first_at(now_ms) < first_at(now_ms + 60_000)
    assert first_at(3 * now_ms) <= RANDOM_INCARNATION_MAX


@pytest.mark.parametrize("is_one_journal", [True, False])
def test_forgotten_origin_leaves_no_rows(tmp_path, is_one_journal):
    passed, heard = {("gone", 5): (1, 2), ("stays", 5): (1, 2)}, {"gone": (1, 9)}
    known = MeshChanges(passed=passed, heard=heard, activity={"gone": (9, 9), "stays": (9, 9)})
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(known)
        if not is_one_journal:
            store.checkpoint()
        store.commit(MeshChanges(departed=["gone"], forgotten=Forgotten(9, b"\x01")))
    restored = boot(tmp_path)
    assert (restored.passed, restored.heard) == ({("stays", 5): (1, 2)}, {})
    assert (restored.activity, restored.forgotten) == ({"stays": (9, 9)}, Forgotten(9, b"\x01"))
