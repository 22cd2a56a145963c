"""Commits go to journals, and checkpoints move them to the database; every change is applied once and in order."""

import errno
import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.files.journal import Journal
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mqtt.limits import MIB
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log.store_interface import LogChanges
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import CHECKPOINT_S, JOURNAL_BYTES_MIN, Store
from tests.broker.storage.store.state import boot, journals
from tests.support.power import Disk, FullDisk


def test_checkpoint_moves_commits_to_the_database(tmp_path):
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(own=[OwnBundle(3, (1, n), b"h", bytes(2000)) for n in range(50)]))
        (journal,) = journals(tmp_path)
        assert not store._database.connection.execute("SELECT * FROM own").fetchall()
        store.checkpoint()
        assert len(store._database.connection.execute("SELECT * FROM own").fetchall()) == 1
        assert not journal.exists()


def test_own_bundles_that_a_neighbour_has_never_reach_the_database(tmp_path):
    with closing(Store(tmp_path)) as store:
        store.boot()
        for sequence in range(1, 101):
            store.commit(
                MeshChanges(
                    own=[OwnBundle(3, (1, sequence), b"h", bytes(10_000))],
                    own_held={3: (1, sequence - 3)},
                )
            )
        store.checkpoint()
        assert len(store._pending.own) == 0
    assert sum(path.stat().st_size for path in tmp_path.glob("mesh.sqlite*")) < 200_000
    assert [own.position for own in boot(tmp_path).own] == [(1, n) for n in (98, 99, 100)]


def test_failed_checkpoint_loses_nothing(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path)
    bundles = [OwnBundle(3, (1, n), b"h", bytes(100_000)) for n in range(1, 7)]
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(own=bundles[:2]))
        disk.room = 0
        with pytest.raises(StoreFailed, match="No space left on device"):
            store.checkpoint()  # there is no room for another journal
        disk.room = None
        store._database.connection.execute("PRAGMA max_page_count = 1")
        store.commit(MeshChanges(own=bundles[2:4]))
        for _ in range(2):
            with pytest.raises(StoreFailed, match=r"mesh.sqlite cannot be written"):
                store.checkpoint()
        store.commit(MeshChanges(own=bundles[4:5], clock_bound=9))
    shutil.copytree(tmp_path, tmp_path / "killed")
    assert boot(tmp_path / "killed").own == bundles[:5]
    with closing(Store(tmp_path)) as store:
        assert store.boot().own == bundles[:5]
        store.commit(MeshChanges(own=bundles[5:]))
        store.checkpoint()
        assert len(journals(tmp_path)) == 1
    restored = boot(tmp_path)
    assert restored.own == bundles
    assert restored.clock_bound == 9


def test_size_of_the_journals_is_limited_while_checkpoints_fail(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.state_store.JOURNAL_BYTES_MAX", 500_000)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store._database.connection.execute("PRAGMA max_page_count = 1")
        for sequence in range(1, 7):
            store.commit(MeshChanges(own=[OwnBundle(3, (1, sequence), b"h", bytes(90_000))]))
            with pytest.raises(StoreFailed, match="cannot be written"):
                store.checkpoint()
        with pytest.raises(StoreFailed, match="is full"):
            store.commit(MeshChanges(clock_bound=1))
        # Each is a descriptor, and a checkpoint is tried every few seconds.
        assert len(journals(tmp_path)) == 2


def test_compressed_entries_count_as_the_memory_that_they_take(tmp_path, monkeypatch):
    """Or the log would run out of memory before the journals are full, and lose what is acknowledged."""
    monkeypatch.setattr("flockmq_broker.storage.store.state_store.JOURNAL_BYTES_MIN", 200_000)
    monkeypatch.setattr("flockmq_broker.storage.store.state_store.JOURNAL_BYTES_MAX", 500_000)
    own = MeshChanges(own=[OwnBundle(3, (1, 1), b"h", b"b")])
    logged = SessionChanges(False, False, [], LogChanges([bytes(90_000)]))
    with closing(Store(tmp_path)) as store:
        store.boot()
        for number in range(1, 7):
            store.commit(own, logged)
            assert store.crowded is (number > 2)
        assert journals(tmp_path)[0].stat().st_size < 10_000
        with pytest.raises(StoreFailed, match="is full"):
            store.commit(own, logged)


def test_journals_that_outgrow_a_slow_checkpoint_name_the_slow_disk(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.state_store.JOURNAL_BYTES_MAX", 50_000)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", bytes(90_000))]))
        with pytest.raises(StoreFailed, match="the disk is too slow"):
            store.commit(MeshChanges(clock_bound=1))
        store.checkpoint()
        store.commit(MeshChanges(clock_bound=1))


@pytest.mark.long
def test_journal_has_room_after_a_description_of_all_sessions(tmp_path):
    """It follows a failed commit. If it made the next one fail, another one would follow, and so on."""
    queued = [
        ("queue", ("c", serial, 0, 0, 2, b"\0\1t", bytes(MIB)))
        for serial in range(Limits().queued_bytes_max // MIB)
    ]
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(), SessionChanges(whole=True, binding=False, changes=queued))
        store.commit(MeshChanges(clock_bound=1))


def test_journal_that_cannot_be_deleted_is_deleted_later(tmp_path, monkeypatch):
    def refused(path):
        raise OSError(errno.EACCES, f"{path} stays")

    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        with monkeypatch.context() as patch:
            patch.setattr("pathlib.Path.unlink", refused)
            store.checkpoint()
        assert len(journals(tmp_path)) == 2
        store.commit(MeshChanges(clock_bound=2))
        store.checkpoint()
    assert boot(tmp_path).clock_bound == 2
    assert len(journals(tmp_path)) == 1


@pytest.mark.parametrize("in_database", [False, True])
def test_journal_is_applied_once_after_a_kill(tmp_path, in_database):
    """A kill between a checkpoint's transaction and the deletion leaves a journal that the database already has."""
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", b"b")]))
        (left,) = journals(tmp_path)
        data = left.read_bytes()
        if in_database:
            store.checkpoint()
            store.commit(MeshChanges(own_held={3: (1, 1)}))
    left.write_bytes(data)
    assert len(boot(tmp_path).own) == (0 if in_database else 1)


@pytest.mark.parametrize(
    ("changes", "moves"),
    [
        (MeshChanges(clock_bound=1), False),
        (MeshChanges(retained={"t": RetainedEntry(0, 1 << 16, "a", b"x", 1)}), False),
        (MeshChanges(retained={"t": RetainedEntry(0, 1 << 16, "a", b"x", 1, b"\1\1")}), False),
        (MeshChanges(graves=[(1, 2, 0)]), False),
        (MeshChanges(own=[OwnBundle(3, (1, 1), b"h", bytes(JOURNAL_BYTES_MIN))]), True),
    ],
)
def test_save_only_syncs_the_journal_unless_a_checkpoint_is_due(
    tmp_path, monkeypatch, changes, moves
):
    disk = Disk(monkeypatch, tmp_path / "a")
    with closing(Store(tmp_path / "a")) as store:
        store.boot()
        store.commit(changes)
        (journal,) = journals(tmp_path / "a")
        store.save()
        assert journal.exists() is not moves
        if not moves:
            with disk.cut_power(tmp_path / "b") as after:
                restored = after.boot()
            assert restored.clock_bound == (changes.clock_bound or 0)
            assert restored.retained == changes.retained
            store._journal_began_s -= CHECKPOINT_S
            store.save()
            assert not journal.exists()


@pytest.mark.parametrize("sessions", [None, SessionChanges(False, True, [("open", ("c",))])])
def test_changes_of_sessions_reach_the_database_within_a_minute(tmp_path, sessions):
    """Unlike retained values, they are lost if they follow a damaged record."""
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1), sessions)
        (journal,) = journals(tmp_path)
        store._journal_began_s -= 60
        store.save()
        assert journal.exists() is (sessions is None)


def test_save_tries_a_checkpoint_on_a_full_disk_to_report_that(tmp_path, monkeypatch):
    full = SimpleNamespace(f_bavail=0, f_frsize=4096)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        store._database.connection.execute("PRAGMA max_page_count = 1")
        store.save()
        monkeypatch.setattr("os.statvfs", lambda _: full)
        store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", bytes(90_000))]))
        with pytest.raises(StoreFailed, match="cannot be written"):
            store.save()


@pytest.mark.parametrize(("between_syncs", "grows"), [(1, range(1, 10)), (100, range(20, 21))])
def test_zeros_are_written_ahead_only_if_they_spare_syncs_a_longer_file(
    tmp_path, between_syncs, grows
):
    written, sizes = Journal(tmp_path / "journal", 1), set()
    written.start(0)
    for _ in range(20):
        for _ in range(between_syncs):
            written.append(b"x" * 200)
        written.begin_sync()
        sizes.add(written.path.stat().st_size)
    written.close()
    assert len(sizes) in grows
    assert written.path.read_bytes().endswith(b"\0") is (between_syncs == 1)
