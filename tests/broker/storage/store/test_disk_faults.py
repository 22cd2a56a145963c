"""The store after a full disk, a failed sync, or a power cut."""

import errno
import random
from contextlib import closing

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.files.damaged_files import damaged_files
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.storage.store.state_store import Store
from tests.broker.storage.store.state import boot
from tests.support.power import Disk, FullDisk

# Full disks.


@pytest.mark.parametrize("room", [0, 1, 7, 500])
def test_commit_to_a_full_disk_stores_nothing_and_raises(tmp_path, monkeypatch, room):
    disk = FullDisk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        disk.room = room
        big = OwnBundle(3, (1, 1), b"h", bytes(1_000_000))
        with pytest.raises(StoreFailed, match="cannot be written: No space left on device"):
            store.commit(MeshChanges(clock_bound=2, own=[big]))
        disk.room = None
        store.commit(MeshChanges(wills=[5]))
    restored = boot(tmp_path)
    assert restored.clock_bound == 1
    assert restored.wills == [5]
    assert restored.own == []


def test_incomplete_record_that_cannot_be_truncated_is_overwritten(tmp_path, monkeypatch):
    def refused(file, size_bytes):
        raise OSError(errno.EIO, f"{file} stays longer than {size_bytes}")

    disk = FullDisk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        disk.room = 10
        with monkeypatch.context() as patch:
            patch.setattr("os.ftruncate", refused)
            with pytest.raises(StoreFailed):
                store.commit(MeshChanges(clock_bound=2))
        disk.room = None
        store.commit(MeshChanges(clock_bound=3))
    assert boot(tmp_path).clock_bound == 3


# Power cuts and failed syncs.


@pytest.mark.parametrize("sectors", [0, 1, 5, 7, 20])
def test_power_cut_loses_only_unsynced_commits(tmp_path, monkeypatch, sectors):
    disk = Disk(monkeypatch, tmp_path / "a")
    with closing(Store(tmp_path / "a")) as store:
        incarnation = store.boot().incarnation
        bundles = [OwnBundle(3, (1, n), b"head", b"x" * 3_000) for n in range(1, 21)]
        for number, bundle in enumerate(bundles):
            store.commit(MeshChanges(own=[bundle], clock_bound=number))
            if number == 9:
                store.sync()
        with disk.cut_power(tmp_path / "b", lambda number: number < sectors) as after:
            restored = after.boot()
    assert restored.incarnation > incarnation
    assert restored.own[:10] == bundles[:10]
    assert restored.own == bundles[: len(restored.own)]  # later ones as far as they came, in order
    assert len(restored.own) == 10 + sectors // 6


@pytest.mark.slow
def test_power_cut_while_the_disk_writes_in_any_order_loses_only_unsynced_commits(
    tmp_path, monkeypatch, caplog
):
    choice = random.Random(1)
    disk = Disk(monkeypatch, tmp_path / "a")
    with closing(Store(tmp_path / "a")) as store:
        store.boot()
        bundles = []
        for number in range(1, 201):
            body = choice.randbytes(choice.choice((20, 200, 2_000)))
            head = encode_header(Header("me", 3, 1, number, 1, number, 0, len(body)))
            bundles.append(OwnBundle(3, (1, number), head, body))
            store.commit(MeshChanges(own=bundles[-1:]))
            if number % 5 == 0:
                store.sync()
            if number % 5 == 4:
                folder = tmp_path / str(number)
                with disk.cut_power(folder, lambda _: choice.random() < 0.5) as after:
                    own = after.boot().own
                synced = number // 5 * 5
                assert own[:synced] == bundles[:synced]
                assert all(bundle in bundles for bundle in own[synced:])
                assert not damaged_files(folder)
    assert "damaged" not in caplog.text


def test_power_cut_loses_nothing_from_before_a_checkpoint(tmp_path, monkeypatch):
    disk = Disk(monkeypatch, tmp_path / "a")
    with closing(Store(tmp_path / "a")) as store:
        store.boot()
        store.commit(MeshChanges(own=[OwnBundle(3, (1, n), b"h", bytes(500)) for n in range(50)]))
        store.checkpoint()
        disk.snapshot()
        store.commit(MeshChanges(own_held={3: (1, 40)}))  # the first record of a new journal
        with disk.cut_power(tmp_path / "b") as after:
            assert len(after.boot().own) == 50
        store.sync()
        with disk.cut_power(tmp_path / "c") as after:
            assert len(after.boot().own) == 9


def test_sync_after_a_failed_one_succeeds_only_with_a_checkpoint(tmp_path, monkeypatch):
    disk = Disk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(clock_bound=1))
        disk.failing = True
        with pytest.raises(StoreFailed, match="cannot be synced: Input/output error"):
            store.sync()
        disk.failing = False
        store.commit(MeshChanges(clock_bound=2))
        store._database.connection.execute("PRAGMA max_page_count = 1")
        store.commit(MeshChanges(clock_bound=3, own=[OwnBundle(3, (1, 1), b"h", bytes(100_000))]))
        with pytest.raises(StoreFailed, match="cannot be written"):
            store.sync()
        assert not disk.synced
        store._database.connection.execute("PRAGMA max_page_count = 1000000")
        store.sync()  # a checkpoint
        assert not disk.synced
        store.commit(MeshChanges(clock_bound=4))
        store.sync()
        assert disk.synced


def test_sync_that_fails_during_a_checkpoint_is_followed_by_another_one(tmp_path, monkeypatch):
    disk = Disk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        write = store._database.write

        def write_while_a_sync_fails(*content):
            store.commit(MeshChanges(clock_bound=2))
            disk.failing = True
            with pytest.raises(StoreFailed):
                store.sync()
            disk.failing = False
            write(*content)

        store.commit(MeshChanges(clock_bound=1))
        with monkeypatch.context() as patch:
            patch.setattr(store._database, "write", write_while_a_sync_fails)
            store.checkpoint()
        store.sync()  # a checkpoint
        assert not disk.synced
