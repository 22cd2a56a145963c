"""The kernel syncs the journals, so that no thread has to wait for the disk."""

import asyncio
import errno
import os
from contextlib import closing

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.storage.store import background_sync
from flockmq_broker.storage.store.background_sync import BackgroundSync, KernelSync
from flockmq_broker.storage.store.state_store import Store
from tests.support.waiting import until


async def synced_by_kernel(files_of_each):
    """Sync files with the kernel, one list after the other. Returns how each sync has ended."""

    ended = asyncio.Queue()
    try:
        kernel = KernelSync(ended.put_nowait)
    except OSError as error:
        pytest.skip(f"this kernel does not offer it: {error}")
    try:
        found = []
        for files in files_of_each:
            kernel.start(files)
            found.append(await ended.get())
        assert ended.empty()
        return found
    finally:
        kernel.close()


async def test_files_are_synced_again_and_again(tmp_path):
    files = [os.open(tmp_path / name, os.O_WRONLY | os.O_CREAT) for name in "ab"]
    assert await synced_by_kernel([files[:1], files, files, files[1:]]) == [None] * 4
    for file in files:
        os.close(file)


async def test_what_cannot_be_synced_is_refused():
    ends = os.pipe()
    with pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        await synced_by_kernel([list(ends)])
    for end in ends:
        os.close(end)


async def test_sync_ends_once_if_a_notice_comes_late(tmp_path):
    """The kernel stores the result first, and another file's notice may have woken the loop before."""

    ended = []
    try:
        kernel = KernelSync(ended.append)
    except OSError as error:
        pytest.skip(f"this kernel does not offer it: {error}")
    file = os.open(tmp_path / "a", os.O_WRONLY | os.O_CREAT)
    kernel.start([file])
    await until(lambda: ended, "the sync")
    os.eventfd_write(kernel._event, 1)
    kernel._on_event()
    assert ended == [None]
    kernel.close()
    os.close(file)


class Syncs:
    """A store and its syncs. Each call commits something, and returns how the sync has ended."""

    def __init__(self, directory):
        self.store = Store(directory)
        self.store.boot()
        self.ended = asyncio.Queue()
        self.background = BackgroundSync(self.store, self.ended.put_nowait)

    async def __call__(self):
        self.store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", b"b")]))
        self.background.start()
        return await self.ended.get()

    def close(self):
        self.background.close()
        self.store.close()


def test_kernel_never_syncs_beside_a_thread(tmp_path, monkeypatch):
    """The kernel would report a failure to one of them only."""
    started = []
    with closing(Store(tmp_path)) as store:
        store.boot()
        monkeypatch.setattr(
            "flockmq_broker.base.files.journal._sync",
            lambda _: started.append(store.start_sync(started.append)),
        )
        store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", b"b")]))
        store.sync()
    assert started == [False]


class Refusing(KernelSync):
    """A kernel that offers syncs, and then refuses each."""

    def start(self, files):
        raise OSError(errno.EINVAL, f"no sync of {files}")


@pytest.mark.parametrize("is_known", [True, False])
async def test_thread_syncs_where_the_kernel_does_not(tmp_path, monkeypatch, is_known):
    if is_known:
        monkeypatch.setattr(background_sync, "KernelSync", Refusing)
    else:
        monkeypatch.setattr(background_sync, "_SYSCALLS", {})
    synced = []
    monkeypatch.setattr("flockmq_broker.base.files.journal._sync", synced.append)

    sync = Syncs(tmp_path)
    for count in (1, 2):
        assert await sync() is None
        assert len(synced) == count
    sync.close()


async def test_sync_ends_also_if_the_store_has_a_defect(tmp_path, monkeypatch):
    monkeypatch.setattr(background_sync, "_SYSCALLS", {})

    sync = Syncs(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(sync.store, "sync", lambda: 1 // 0)
        assert isinstance(await sync(), StoreFailed)
    assert await sync() is None
    sync.close()


class Failing(KernelSync):
    """A kernel that finds each disk broken."""

    def __init__(self, on_end):
        super().__init__(lambda _: on_end(OSError(errno.EIO, os.strerror(errno.EIO))))


async def test_failed_sync_is_reported_and_followed_by_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(background_sync, "KernelSync", Failing)

    def journals():
        return {path.name for path in tmp_path.glob("mesh.journal.*")}

    sync = Syncs(tmp_path)
    failure = await sync()
    if failure is None:
        pytest.skip("this kernel does not offer it")
    assert isinstance(failure, StoreFailed)
    assert os.strerror(errno.EIO) in str(failure)
    before = journals()
    assert await sync() is None
    assert before.isdisjoint(journals())
    sync.close()
