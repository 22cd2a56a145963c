"""A store whose disk takes nothing when the device boots: it loads the state, and stores again as soon as it can."""

import errno
import logging
from contextlib import closing

import pytest

from flockmq_broker.base.errors import StateInUse, StoreFailed
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store
from tests.broker.storage.store.state import boot, commit, journals, written
from tests.support.power import FullDisk


def test_state_is_loaded_and_later_changes_are_stored_once_there_is_room(tmp_path, monkeypatch):
    changes = MeshChanges(
        own=[OwnBundle(3, (1, 1), b"head", b"body")],
        retained={"t": RetainedEntry(0, 1, "a", b"v", 1)},
    )
    with closing(Store(tmp_path)) as store:
        first = store.boot()
        store.commit(changes, SessionChanges(False, False, [("open", ("client",))]))
    disk = FullDisk(monkeypatch, tmp_path)
    disk.room = 0
    with closing(Store(tmp_path)) as store:
        restored = store.boot()
        assert not restored.is_stored
        assert (restored.own, restored.retained) == (changes.own, changes.retained)
        assert [session.client_id for session in store.sessions] == ["client"]
        for step in (store.checkpoint, lambda: store.commit(MeshChanges(clock_bound=1))):
            with pytest.raises(StoreFailed, match="cannot be written: No space left on device"):
                step()
        disk.room = None
        store.checkpoint()
        store.commit(MeshChanges(incarnation=restored.incarnation, clock_bound=2))
    last = boot(tmp_path)
    assert (last.own, last.retained, last.clock_bound) == (changes.own, changes.retained, 2)
    assert first.incarnation < restored.incarnation < last.incarnation


@pytest.mark.slow
def test_stored_incarnation_is_above_all_that_could_not_be_stored(tmp_path, monkeypatch):
    highest = commit(tmp_path).incarnation
    disk = FullDisk(monkeypatch, tmp_path)
    for _ in range(20):
        disk.room = 0
        highest = max(highest, boot(tmp_path).incarnation)
    disk.room = None
    assert boot(tmp_path).incarnation > highest


def test_device_without_a_folder_starts_on_a_read_only_disk(tmp_path, monkeypatch):
    def refused(path, *_, **__):
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    folder = tmp_path / "state"
    with monkeypatch.context() as patch:
        patch.setattr("pathlib.Path.mkdir", refused)
        store = Store(folder)
        assert store.boot().first_boot
        with pytest.raises(StoreFailed, match="Read-only file system"):
            store.checkpoint()
    with closing(store):
        store.checkpoint()
        store.commit(MeshChanges(clock_bound=1))
        with pytest.raises(StateInUse):
            Store(folder)
    assert boot(folder).clock_bound == 1


def test_device_starts_with_what_a_broken_disk_still_returns(tmp_path, monkeypatch, caplog):
    commit(tmp_path, MeshChanges(clock_bound=1))

    def broken(path, to):
        to.write_bytes(path.read_bytes()[:5000])
        raise OSError(errno.EIO, "Input/output error", str(path))

    FullDisk(monkeypatch, tmp_path).room = 0
    monkeypatch.setattr("shutil.copyfile", broken)
    with closing(Store(tmp_path)) as store:
        assert store.boot().first_boot
    assert "mesh.sqlite cannot be read completely: Input/output error" in caplog.text


def test_damage_is_reported_but_stays_until_the_disk_can_be_written(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.ERROR)
    commit(
        tmp_path, MeshChanges(clock_bound=1), MeshChanges(clock_bound=2), MeshChanges(clock_bound=3)
    )
    (journal,) = journals(tmp_path)
    data = bytearray(written(journal))
    data[-30] ^= 1
    journal.write_bytes(data)

    def refused(path, to):
        raise OSError(errno.EROFS, "Read-only file system", str(path), None, str(to))

    replace = type(tmp_path).replace
    monkeypatch.setattr(
        "pathlib.Path.replace",
        lambda path, to: (refused if path.is_relative_to(tmp_path) else replace)(path, to),
    )
    with closing(Store(tmp_path)) as store:
        assert store.boot().clock_bound == 3
        assert journal.read_bytes() == data
        assert f"{journal} is damaged" in caplog.text
