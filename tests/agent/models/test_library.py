"""Where a device gets model files (folder, store or neighbours), and which files the store keeps."""

import asyncio
import hashlib
import os
import threading
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.errors import DiskFailed
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.packages.library import ModelLibrary
from flockmq_agent.models.packages.package import read_package, write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.transfer.content_store import ContentStore
from tests.agent.models.members import Member, members
from tests.agent.models.versions import NEW, changed, draft
from tests.broker.node.fleet import graph
from tests.support.waiting import DEADLINE_S, until

OLD = changed(500)


def library(directory, limit_bytes=10**8):
    """Return a library without neighbours, and its store."""
    store = ContentStore(directory / "store", limit_bytes)
    return ModelLibrary(PackageFolder(), store, None), store


def put(store, seed, size=100_000):
    name = store.add(Random(seed).randbytes(size)).sha256
    os.utime(store._directory / name, ns=(10**18 + seed, 10**18 + seed))
    return name


async def test_files_of_the_running_and_the_previous_version_are_never_evicted(tmp_path):
    own, store = library(tmp_path, limit_bytes=550_000)
    first, second = (put(store, 1), put(store, 2)), (put(store, 3), put(store, 4))
    await own.protect(*first)
    await own.protect(*second)
    for seed in range(10, 20):
        put(ContentStore(tmp_path / "store", 550_000), seed)
    again, store = library(tmp_path, limit_bytes=550_000)
    assert all(store.holds(name) for name in (*first, *second))
    await again.protect(second[0])  # after a restart, and without the Edge TPU
    assert store.protected == (second, first)
    third = put(store, 30)
    await again.protect(third)
    assert store.protected == ((third,), second)
    put(store, 31)
    put(store, 32)
    assert [store.holds(name) for name in first] == [False, False]
    assert all(store.holds(name) for name in (third, *second))


async def test_file_for_a_later_edge_tpu_is_added_to_its_version(tmp_path):
    own, store = library(tmp_path)
    await own.protect("a" * 64)
    await own.protect("b" * 64)
    await own.protect("b" * 64, "c" * 64)
    assert store.protected == (("b" * 64, "c" * 64), ("a" * 64,))
    await own.protect("a" * 64)
    assert store.protected == (("a" * 64,), ("b" * 64, "c" * 64))


async def test_stages_are_protected_beside_both_versions(tmp_path):
    own, store = library(tmp_path)
    await own.protect_stages("5" * 64)  # before any version has proved itself
    await own.protect("a" * 64)
    assert store.protected == (("a" * 64,), (), ("5" * 64,))
    await asyncio.gather(own.protect("b" * 64), own.protect_stages("5" * 64, "6" * 64))
    assert store.protected == (("b" * 64,), ("a" * 64,), ("5" * 64, "6" * 64))
    await own.protect_stages()
    assert store.protected == (("b" * 64,), ("a" * 64,))


def packages(directory, *, old=True):
    """Write a new version with its delta, and the previous version if `old`."""
    before, kinds = draft("1", tflite=OLD)
    write_package(directory / "before", before, kinds)
    made, kinds = draft("2", tflite=NEW)
    tried = make_deltas(made, kinds, [read_package(directory / "before")])
    made, deltas = add_deltas(made, tried)
    write_package(directory / "models" / "2", made, kinds, deltas)
    if old:
        (directory / "before").rename(directory / "models" / "1")
    return made, PackageFolder(str(directory / "models"))


@pytest.mark.slow_cases
@pytest.mark.parametrize("step", ["read", "make_available"])
async def test_cancelled_copy_from_the_folder_completes_first(tmp_path, step):
    """Otherwise two threads would write the same file."""
    made, files = packages(tmp_path)
    content = made.variant(Kind.TFLITE).content
    entered, released, add = threading.Event(), threading.Event(), ContentStore.add_checked

    class Slow(ContentStore):
        def add_checked(self, content, data):
            entered.set()
            assert released.wait(DEADLINE_S)
            return add(self, content, data)

    store = Slow(tmp_path / "store")
    copying = getattr(ModelLibrary(files, store, None), step)(content)
    task = asyncio.ensure_future(copying)
    await until(entered.is_set, "it is copied")
    task.cancel()
    for _ in range(100):
        await asyncio.sleep(0)
    assert not task.done()
    released.set()
    await asyncio.gather(task, return_exceptions=True)
    assert task.cancelled()
    assert store.holds(content.sha256)


@pytest.mark.slow
async def test_folder_is_not_scanned_in_the_event_loop(tmp_path):
    """A slow SD card would delay urgent messages."""
    made, _ = packages(tmp_path)
    scanned = []

    class Recorded(PackageFolder):
        def _scan(self):
            scanned.append(threading.current_thread())
            return super()._scan()

    files = Recorded(str(tmp_path / "models"))
    scanned.clear()
    transfers = SimpleNamespace(
        fetch=AsyncMock(side_effect=DiskFailed("nobody has it")), announce=Mock()
    )
    absent = digests_of(b"nobody has this")
    with pytest.raises(DiskFailed):
        await ModelLibrary(files, ContentStore(tmp_path / "s"), transfers).read(absent, made.deltas)
    assert scanned
    assert threading.current_thread() not in scanned


@pytest.mark.slow
async def test_deltas_and_bases_in_package_folders_are_used_between_neighbours(tmp_path):
    """One device has the version and its delta in its folder, the other only the previous version."""

    made, files = packages(tmp_path, old=False)
    (tmp_path / "b").mkdir()
    (tmp_path / "before").rename(tmp_path / "b" / "1")
    content = made.variant(Kind.TFLITE).content
    async with graph(tmp_path / "nodes", ["ab"]) as nodes:
        a, b = (Member(nodes[name], tmp_path / "nodes") for name in "ab")
        publisher = ModelLibrary(files, a.store, a.transfers)
        assert await publisher.read(content, made.deltas) == NEW
        other = ModelLibrary(PackageFolder(str(tmp_path / "b")), b.store, b.transfers)
        async with asyncio.timeout(DEADLINE_S):
            assert await other.read(content, made.deltas) == NEW
        assert other.report().deltas.applied == 1
        assert other.report().fetching == {}
        assert content.sha256 not in a.transfers.uploaded
        assert b.store.holds(digests_of(OLD).sha256)
        for each in (a, b):
            await each.transfers.close()
            await each.calls.close()


@pytest.mark.slow
async def test_damaged_file_in_the_folder_is_fetched_from_a_neighbour(tmp_path):
    made, files = packages(tmp_path, old=False)
    content, delta = made.variant(Kind.TFLITE).content, made.deltas[0].content
    files.packages[0].paths[Kind.TFLITE].write_bytes(b"damaged")
    store, told = ContentStore(tmp_path / "store"), []

    async def fetch(wanted):
        assert wanted == content
        store.add(NEW, content.chunk_bytes)

    own = ModelLibrary(files, store, SimpleNamespace(fetch=fetch, announce=Mock()))
    assert not await own.make_available(content), "an operator may upload it"
    assert await own.read(content, made.deltas, lambda: told.append("decayed")) == NEW
    assert told == ["decayed"]
    assert store.holds(delta.sha256), "neighbours can fetch the other files"


@pytest.mark.slow
async def test_version_from_a_delta_is_hashed_once(tmp_path, monkeypatch):
    made, files = packages(tmp_path, old=False)
    content, delta = made.variant(Kind.TFLITE).content, made.deltas[0].content
    sizes, sha256 = [], hashlib.sha256

    def count(data):
        sizes.append(len(data))
        return sha256(data)

    async with members(tmp_path / "nodes", ["ab"]) as fleet:
        store = fleet["b"].store
        store.add(OLD)
        store.add(files.read(delta.sha256))
        own = ModelLibrary(PackageFolder(), store, fleet["b"].transfers)
        with monkeypatch.context() as patch:
            patch.setattr(hashlib, "sha256", count)
            assert await own.read(content, made.deltas) == NEW
        assert len(NEW) <= sum(sizes) < 2 * len(NEW)
        assert store.read(content.sha256) == NEW
