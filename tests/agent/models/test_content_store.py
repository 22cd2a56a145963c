"""The store of model files: chunks in any order, kills, damaged files, the size limit, and a full disk."""

import contextlib
import errno
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_agent.models.errors import (
    ContentDamagedError,
    ContentMissingError,
    ContentStoreFullError,
    ContentTooLargeError,
    DiskFailed,
)
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.transfer import content_store
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.models.transfer.partial_file import PartialFile
from tests.support.paths import ROOT

DATA = Random(1).randbytes(500_001)
CONTENT = digests_of(DATA)
KIB = 1024


def piece(data, content, index):
    begin, length = content.span(index)
    return data[begin : begin + length]


def fill(partial, indices, data=DATA):
    for index in indices:
        partial.write(index, piece(data, partial.content, index))


def put(store, seed, size_bytes=100 * KIB):
    return store.add(Random(seed).randbytes(size_bytes)).sha256


def test_folder_that_a_full_disk_does_not_take_is_created_later(tmp_path, monkeypatch):
    def refused(path, **_):
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    with monkeypatch.context() as patch:
        patch.setattr("pathlib.Path.mkdir", refused)
        store = ContentStore(tmp_path / "models")
        with pytest.raises(DiskFailed, match="Read-only file system"):
            store.add(DATA)
    assert store.read(store.add(DATA).sha256) == DATA


def test_file_is_available_once_all_chunks_were_written_in_any_order(tmp_path):
    store = ContentStore(tmp_path)
    partial = store.open(CONTENT)
    order = list(range(CONTENT.count))
    Random(2).shuffle(order)
    fill(partial, order[:-1])
    assert not partial.whole
    assert not store.holds(CONTENT.sha256)
    assert store.content(CONTENT.sha256) is None
    with pytest.raises(ContentMissingError):
        store.read(CONTENT.sha256)
    assert partial.read(order[0]) == piece(DATA, CONTENT, order[0])
    assert partial.read(order[-1]) is None
    fill(partial, order[-1:])
    store.finish(partial)
    store.release(partial)
    assert store.read(CONTENT.sha256) == DATA
    assert store.content(CONTENT.sha256) == CONTENT
    assert [store.chunk(CONTENT.sha256, i) for i in range(CONTENT.count)] == [
        piece(DATA, CONTENT, i) for i in range(CONTENT.count)
    ]
    assert store.chunk(CONTENT.sha256, CONTENT.count) is None
    assert store.chunk(CONTENT.sha256, -1) is None


def test_files_and_chunks_survive_a_restart(tmp_path):
    store = ContentStore(tmp_path)
    whole = put(store, 3)
    partial = store.open(CONTENT)
    fill(partial, [1, 5])
    partial.close()
    again = ContentStore(tmp_path)
    assert again.holds(whole)
    assert again.content(whole) == store.content(whole)
    assert again.open(CONTENT).have == 1 << 1 | 1 << 5


WRITER = """
import os, sys
from pathlib import Path
from random import Random
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.transfer.partial_file import PartialFile
from flockmq_agent.models.transfer.content_store import ContentStore
data = Random(1).randbytes(500_001)
content = digests_of(data)
partial = ContentStore(Path(sys.argv[1])).open(content)
for index in range(content.count):
    begin, length = content.span(index)
    partial.write(index, data[begin : begin + length])
    os.write(1, b"%d\\n" % index)
    sys.stdin.readline()
"""


@pytest.mark.slow
def test_written_chunks_survive_a_kill(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-c", WRITER, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=ROOT,
    ) as writer:
        for index in range(5):
            assert writer.stdout.readline() == b"%d\n" % index
            if index < 4:
                writer.stdin.write(b"\n")
                writer.stdin.flush()
        writer.send_signal(signal.SIGKILL)
        writer.wait()
    assert ContentStore(tmp_path).open(CONTENT).have == 0b11111


def test_file_added_by_two_threads_is_written_once(tmp_path):
    """This happens if an operator uploads a file that the device is copying from its folder."""
    both = threading.Barrier(2)

    class Slow(ContentStore):
        def open(self, content):
            partial = super().open(content)
            with contextlib.suppress(threading.BrokenBarrierError):  # a single thread continues
                both.wait(0.2)
            return partial

    store = Slow(tmp_path)
    with ThreadPoolExecutor(2) as threads:
        added = list(threads.map(store.add, [DATA, DATA]))
    assert added == [digests_of(DATA)] * 2
    assert store.read(added[0].sha256) == DATA


def meet_damage(store, name, how):
    """Detect the damage in this way."""
    if how == "read":
        with pytest.raises(ContentDamagedError):
            store.read(name)
    else:
        assert store.chunk(name, 2) is None
    assert not store.holds(name)


def test_damaged_chunk_is_detected_and_only_it_is_missing(tmp_path):
    store = ContentStore(tmp_path)
    name = store.add(DATA).sha256
    for how in ("read", "chunk"):
        with (tmp_path / name).open("r+b") as file:
            file.seek(2 * CONTENT.chunk_bytes + 7)
            file.write(b"decay")
        meet_damage(store, name, how)
        partial = store.open(CONTENT)
        assert partial.have == (1 << CONTENT.count) - 1 & ~(1 << 2)
        fill(partial, [2])
        store.finish(partial)
        store.release(partial)
        assert store.read(name) == DATA


@pytest.mark.parametrize("how", ["read", "chunk"])
def test_deleted_file_is_missing(tmp_path, how):
    store = ContentStore(tmp_path)
    name = store.add(DATA).sha256
    (tmp_path / name).unlink()
    meet_damage(store, name, how)
    store.add(DATA)
    assert store.read(name) == DATA


def test_damaged_file_that_cannot_be_renamed_keeps_its_good_chunks(tmp_path, monkeypatch):
    store = ContentStore(tmp_path)
    name = store.add(DATA).sha256
    with (tmp_path / name).open("r+b") as file:
        file.write(b"decay")

    def refuse(*_):
        raise OSError(errno.EIO, "Input/output error")

    assert store.chunk(name, 0) is None
    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", refuse)
        with pytest.raises(DiskFailed):
            store.open(CONTENT)
    partial = store.open(CONTENT)
    assert partial.have == (1 << CONTENT.count) - 1 & ~1
    store.release(partial)


def test_damaged_chunk_of_a_partial_file_is_not_served(tmp_path):
    partial = ContentStore(tmp_path).open(CONTENT)
    fill(partial, range(4))
    with partial.path.open("r+b") as file:
        file.write(b"decay")
    assert partial.read(0) is None
    assert partial.have == 0b1110


@pytest.mark.parametrize(
    "junk", [b"", b"{}", b"\xff\xfe", b'{"sha256": 3}', b'{"x":' + b"[" * 5_000]
)
def test_damaged_metadata_does_not_lose_files(tmp_path, junk):
    store = ContentStore(tmp_path)
    name = store.add(DATA).sha256
    store.protect([[name]])
    (tmp_path / f"{name}.json").write_bytes(junk)
    (tmp_path / "kept").write_bytes(junk)
    (tmp_path / "something.else").write_bytes(junk)
    again = ContentStore(tmp_path)
    assert again.read(name) == DATA
    assert again.content(name) == CONTENT


def test_contradictory_digests_leave_no_file(tmp_path):
    store = ContentStore(tmp_path)
    other = digests_of(Random(9).randbytes(500_001))
    contradictory = type(CONTENT)(
        other.sha256, CONTENT.size_bytes, CONTENT.chunk_bytes, CONTENT.chunks
    )
    partial = store.open(contradictory)
    fill(partial, range(CONTENT.count))
    with pytest.raises(ContentDamagedError, match="contradicts itself"):
        store.finish(partial)
    store.release(partial)
    assert list(tmp_path.iterdir()) == []


def test_least_recently_used_files_are_evicted_and_protected_ones_are_kept(tmp_path):
    store = ContentStore(tmp_path, limit_bytes=350 * KIB)
    good, old, used = (put(store, seed) for seed in (1, 2, 3))
    for age, name in enumerate((used, old, good)):
        os.utime(tmp_path / name, ns=(10**18 - age, 10**18 - age))
    store = ContentStore(tmp_path, limit_bytes=350 * KIB)
    store.protect([[good]])
    store.read(used)
    new = put(store, 4)
    assert [store.holds(name) for name in (good, old, used, new)] == [True, False, True, True]
    assert {path.name for path in tmp_path.iterdir()} == {
        "kept",
        *(f"{name}{suffix}" for name in (good, used, new) for suffix in ("", ".json")),
    }
    assert ContentStore(tmp_path).protected == ((good,),)


def test_file_over_the_limit_is_refused_without_evicting_others(tmp_path):
    store = ContentStore(tmp_path, limit_bytes=250 * KIB)
    good, spare = put(store, 1), put(store, 2)
    store.protect([[good]])
    before = {path.name for path in tmp_path.iterdir()}
    with pytest.raises(ContentTooLargeError):
        store.open(CONTENT)
    with pytest.raises(ContentStoreFullError, match="fewer or smaller"):
        put(store, 3, 200 * KIB)
    assert {path.name for path in tmp_path.iterdir()} == before
    assert store.holds(spare)


def test_file_in_progress_is_not_evicted(tmp_path):
    store = ContentStore(tmp_path, limit_bytes=600 * KIB)
    partial = store.open(CONTENT)
    fill(partial, [0])
    with pytest.raises(ContentStoreFullError):
        put(store, 1, 200 * KIB)
    store.release(partial)
    put(store, 1, 200 * KIB)
    assert not partial.path.exists()


def test_file_is_not_evicted_while_it_is_opened(tmp_path, monkeypatch):
    store = ContentStore(tmp_path, limit_bytes=600 * KIB)
    store.release(store.open(CONTENT))
    threads = []

    class Slow(PartialFile):
        def __init__(self, path, content):
            if not threads:
                threads.append(threading.Thread(target=put_quietly))
                threads[0].start()
                threads[0].join(0.2)
            super().__init__(path, content)

    def put_quietly():
        with contextlib.suppress(ContentStoreFullError):
            put(store, 1, 200 * KIB)

    monkeypatch.setattr(content_store, "PartialFile", Slow)
    partial = store.open(CONTENT)
    threads[0].join()
    fill(partial, range(CONTENT.count))
    store.finish(partial)
    store.release(partial)
    assert store.read(CONTENT.sha256) == DATA
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= 600 * KIB


def _full(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_full_disk_is_reported_before_a_fetch(tmp_path, monkeypatch):
    store = ContentStore(tmp_path)
    name = put(store, 1)
    before = {path.name for path in tmp_path.iterdir()}
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", _full)
        with pytest.raises(DiskFailed, match="No space left"):
            store.open(CONTENT)
    assert {path.name for path in tmp_path.iterdir()} == before
    assert store.holds(name)
    assert store.open(CONTENT).have == 0


def test_old_files_are_evicted_if_the_disk_has_no_room(tmp_path, monkeypatch):
    store = ContentStore(tmp_path)
    first, second, third = (put(store, seed, 300 * KIB) for seed in range(3))
    store.protect([[first]])
    disk = SimpleNamespace(f_bavail=CONTENT.size_bytes - 200 * KIB, f_frsize=1)
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    store.release(store.open(CONTENT))
    assert [store.holds(name) for name in (first, second, third)] == [True, False, True]
    disk.f_bavail = 0
    store.release(store.open(CONTENT))  # its space is reserved
    put(store, 4, 200 * KIB)
    assert store.holds(first)


@pytest.mark.parametrize("how", ["refused", "short"])
def test_written_chunks_stay_when_the_disk_fills_up(tmp_path, monkeypatch, how):
    store = ContentStore(tmp_path)
    partial = store.open(CONTENT)
    fill(partial, range(3))
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", _full if how == "refused" else lambda *_: 10)
        with pytest.raises(DiskFailed):
            fill(partial, [3])
    assert partial.have == 0b111
    store.release(partial)
    assert ContentStore(tmp_path).open(CONTENT).have == 0b111


def test_sync_after_close_does_nothing(tmp_path):
    """A thread may still call it after the fetch was cancelled."""
    partial = PartialFile(tmp_path / "x.part", digests_of(b"x"))
    partial.close()
    partial.sync()


def test_file_that_cannot_be_synced_is_not_available(tmp_path, monkeypatch):
    store = ContentStore(tmp_path)
    partial = store.open(CONTENT)
    fill(partial, range(CONTENT.count))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", _full)
        with pytest.raises(DiskFailed):
            store.finish(partial)
    assert not store.holds(CONTENT.sha256)
    store.finish(partial)
    store.release(partial)
    assert store.read(CONTENT.sha256) == DATA


def test_unusable_folder_is_reported(tmp_path):
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(DiskFailed):
        ContentStore(tmp_path / "file" / "models")


def test_failed_eviction_is_reported_as_a_disk_failure(tmp_path):
    store = ContentStore(tmp_path, limit_bytes=250 * KIB)
    old = tmp_path / put(store, 1, 200 * KIB)
    old.unlink()
    old.mkdir()  # which no `unlink` takes away, as none does where the file system has become read-only
    with pytest.raises(DiskFailed):
        put(store, 2, 200 * KIB)
    old.rmdir()
    put(store, 2, 200 * KIB)


def test_files_are_read_on_a_read_only_disk(tmp_path, monkeypatch):
    content = ContentStore(tmp_path).add(b"weights")

    def refused(path, *_, **__):
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    for name in ("os.utime", "os.open"):
        monkeypatch.setattr(name, refused)
    store = ContentStore(tmp_path)
    assert store.read(content.sha256) == b"weights"
    with pytest.raises(DiskFailed, match="Read-only file system"):
        store.protect([[content.sha256]])
    assert store.protected == ((content.sha256,),)
