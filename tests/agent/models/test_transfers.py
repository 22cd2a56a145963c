"""Transfers between real nodes on loopback: chains, restarts, kills, dishonest neighbours, and failing disks."""

import asyncio
import errno
import os
import sys
import threading
import time
from itertools import combinations, pairwise
from random import Random

import msgspec
import pytest

from flockmq_agent.models.errors import ContentTooLargeError, DiskFailed
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import FAR_NS, PULLS_MAX
from flockmq_agent.models.transfer import transfers as transfers_module
from flockmq_agent.models.transfer.chunks import (
    SERVICE,
    ChunkReply,
    decode_query,
    encode_bitmap,
    encode_chunk,
    transfer_id,
)
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.models.transfer.partial_file import PartialFile
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.base.errors import CallFailed
from flockmq_broker.server.links.manager import LINKS_MAX
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.topics.topic_names import chunk_topic
from tests.agent.models.members import SITE, Member, members
from tests.broker.node.fleet import graph, start
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

DATA = Random(1).randbytes(1_500_000)
CONTENT = digests_of(DATA)


def copies_of(member):
    return member.transfers.uploaded.get(CONTENT.sha256, 0) / CONTENT.size_bytes


def there(member):
    progress = member.transfers.progress().get(CONTENT.sha256)
    return progress.chunks_there if progress else 0


async def fetch_all(fleet):
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.gather(*(member.transfers.fetch(CONTENT) for member in fleet.values()))
    for member in fleet.values():
        assert member.store.read(CONTENT.sha256) == DATA


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("edges", "copies"),
    [
        (list(pairwise("abcde")), 1.5),
        (list(combinations("abcd", 2)), 3.0),
    ],
    ids=["chain", "full"],
)
async def test_all_devices_complete_with_few_copies_from_the_first(tmp_path, edges, copies):
    async with members(tmp_path, edges) as fleet:
        assert fleet["a"].store.add(DATA) == CONTENT
        await fetch_all(fleet)
        assert copies_of(fleet["a"]) < copies  # a machine that stalls may cost a chunk or two


async def test_failed_sync_of_a_partial_file_ends_the_transfer(tmp_path, monkeypatch):
    errors = [DiskFailed("Input/output error")]

    def fail_once(partial):
        """Linux reports an error to one sync only, so the sync at the end would succeed."""
        if errors:
            raise errors.pop()

    monkeypatch.setattr(transfers_module, "CHUNKS_SYNC", 2)
    async with members(tmp_path, [("a", "b")]) as fleet:
        fleet["a"].store.add(DATA)
        monkeypatch.setattr(PartialFile, "sync", fail_once)
        with pytest.raises(DiskFailed, match="Input/output error"):
            await fleet["b"].transfers.fetch(CONTENT)


@pytest.mark.slow
async def test_neighbour_announces_chunks_that_arrive_after_a_query(tmp_path):
    async with members(tmp_path, list(pairwise("abc"))) as fleet:
        last = asyncio.create_task(fleet["c"].transfers.fetch(CONTENT))
        await until(fleet["c"].transfers.progress, "a pull without a source")
        fleet["a"].store.add(DATA)
        await fetch_all(fleet)
        await last


async def test_fetch_ends_when_the_file_is_copied_from_a_folder_meanwhile(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet, asyncio.timeout(DEADLINE_S):
        fetching = asyncio.create_task(fleet["b"].transfers.fetch(CONTENT))
        await until(fleet["b"].transfers.progress, "a pull without a source")
        await asyncio.to_thread(fleet["b"].store.add, DATA)
        await fetching
        assert fleet["b"].store.read(CONTENT.sha256) == DATA


@pytest.mark.slow
async def test_files_that_nobody_has_do_not_hold_up_others(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet, asyncio.timeout(DEADLINE_S):
        missing = [digests_of(bytes([number])) for number in range(PULLS_MAX)]
        transfers = fleet["b"].transfers
        waiting = [asyncio.create_task(transfers.fetch(content)) for content in missing]
        await until(lambda: len(transfers.progress()) == PULLS_MAX, "they wait")
        fleet["a"].store.add(DATA)
        await transfers.fetch(CONTENT)
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)


@pytest.mark.slow
async def test_number_of_files_fetched_at_once_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(transfers_module, "PULLS_MAX", 1)
    other = Random(2).randbytes(600_000)

    async with members(tmp_path, ["ab"]) as fleet, asyncio.timeout(DEADLINE_S):
        for data in (DATA, other):
            fleet["a"].store.add(data)
        transfers = fleet["b"].transfers
        first = asyncio.create_task(transfers.fetch(CONTENT))
        await until(lambda: there(fleet["b"]), "the first one has begun")
        second = asyncio.create_task(transfers.fetch(digests_of(other)))
        while not first.done():
            progress = transfers.progress()
            begun = [each for each in progress.values() if each.chunks_there]
            assert sum(each.chunks_there < each.chunks for each in begun) <= 1
            await asyncio.sleep(0.01)
        await second


async def test_former_upload_device_still_serves_as_a_source(tmp_path):
    """Uploaded chunks arrive under its name without a request. Requested ones still count as its replies."""

    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DATA)
        transfers = fleet["b"].transfers
        transfers.uploader = "a"  # from an earlier hand-over
        fetching = asyncio.create_task(transfers.fetch(CONTENT))
        await until(lambda: there(fleet["b"]) >= 4, "more than what is asked for at first")
        assert transfers.progress()[CONTENT.sha256].counted.late == 0
        fetching.cancel()
        await asyncio.gather(fetching, return_exceptions=True)


@pytest.mark.slow
async def test_concurrent_fetches_of_one_file_transfer_it_once(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DATA)
        fetch = fleet["b"].transfers.fetch
        impatient = asyncio.create_task(fetch(CONTENT))
        await until(lambda: there(fleet["b"]) >= 5, "some chunks")
        patient = [asyncio.create_task(fetch(CONTENT)) for _ in range(3)]
        impatient.cancel()
        await asyncio.gather(*patient)
        assert fleet["b"].store.read(CONTENT.sha256) == DATA
        assert fleet["b"].transfers.progress() == {}
        # What was on its way at the cancellation may come twice.
        assert copies_of(fleet["a"]) <= 1.5


async def puller(state, port):
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "tests.agent.models.puller", str(state), str(port)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        cwd=ROOT,
    )
    process.stdin.write(msgspec.json.encode(CONTENT) + b"\n")
    return process


async def word(process):
    async with asyncio.timeout(DEADLINE_S):
        verb, number = (await process.stdout.readline()).decode().split()
    return verb, int(number)


@pytest.mark.long
async def test_killed_process_fetches_at_most_one_chunk_twice(tmp_path):
    node = await start("a", tmp_path)
    publisher = Member(node, tmp_path)
    publisher.store.add(DATA)
    first = await puller(tmp_path / "b", node.port)
    told = 0
    while told < CONTENT.count // 2:
        verb, told = await word(first)
        assert verb == "have"
    first.kill()
    await first.wait()
    second = await puller(tmp_path / "b", node.port)
    assert (await word(second)) >= ("have", told)
    while (said := await word(second))[0] == "have":
        pass
    assert said[0] == "whole"
    assert said[1] <= 1
    await second.wait()
    await node.stop()
    assert ContentStore(tmp_path / "b" / "models").read(CONTENT.sha256) == DATA


def lie(member, kind):
    """Make a device claim that it has all chunks."""
    everything = encode_bitmap((1 << CONTENT.count) - 1, CONTENT.count)

    def answer(request):
        want = decode_query(request.payload).want
        for index in want:
            topic = chunk_topic(
                site=SITE,
                to=request.sender,
                sender=member.node.device,
                transfer=transfer_id(CONTENT.sha256),
            )
            bad = encode_chunk(index, (1 << CONTENT.count) - 1, CONTENT.count, bytes(32_768))
            if kind != "silent":
                member.node.publish_nowait(topic, bad if kind == "wrong" else bad[:3])
        return msgspec.json.encode(ChunkReply(everything, want))

    member.calls.serve(SERVICE, answer)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", ["wrong", "garbage", "silent"])
async def test_dishonest_neighbour_does_not_prevent_a_fetch(tmp_path, kind):
    async with members(tmp_path, ["ab", "bc"]) as fleet:
        fleet["a"].store.add(DATA)
        lie(fleet["c"], kind)
        counted = {}

        async def watch():
            while True:
                counted.update(fleet["b"].transfers.progress())
                await asyncio.sleep(0.01)

        watching = asyncio.create_task(watch())
        await fleet["b"].transfers.fetch(CONTENT)
        watching.cancel()
        assert fleet["b"].store.read(CONTENT.sha256) == DATA
        statistics = counted[CONTENT.sha256].counted
        assert statistics.wrong == (kind == "wrong")
        if kind == "wrong":
            assert statistics.avoided == ("c",)


@pytest.mark.slow
async def test_malformed_query_is_answered_with_an_error(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DATA)
        for nonsense in (b"[]", b"{}", b'{"sha256": "x"}'):
            with pytest.raises(CallFailed, match="malformed query"):
                await fleet["b"].calls.call("a", SERVICE, nonsense)
        unknown = {"sha256": "0" * 64, "chunk_bytes": 32_768, "have": "", "want": [1]}
        cut_otherwise = unknown | {"sha256": CONTENT.sha256, "chunk_bytes": 4_096}
        for question in (unknown, cut_otherwise):
            reply = await fleet["b"].calls.call("a", SERVICE, msgspec.json.encode(question))
            assert msgspec.json.decode(reply, type=ChunkReply) == ChunkReply()
        beyond = cut_otherwise | {"chunk_bytes": CONTENT.chunk_bytes, "want": [383]}
        reply = await fleet["b"].calls.call("a", SERVICE, msgspec.json.encode(beyond))
        assert msgspec.json.decode(reply, type=ChunkReply).coming == ()


@pytest.mark.slow
async def test_neighbour_without_models_does_not_prevent_a_fetch(tmp_path):
    async with graph(tmp_path, ["ab", "bc"]) as nodes:
        fleet = {name: Member(nodes[name], tmp_path) for name in "ab"}
        RpcEndpoint(nodes["c"], SITE)
        fleet["a"].store.add(DATA)
        await fetch_all(fleet)


@pytest.mark.slow
async def test_file_is_fetched_from_a_distant_device_across_a_relay(tmp_path, monkeypatch):
    monkeypatch.setattr(transfers_module, "FAR_NS", 100_000_000)

    async with graph(tmp_path, ["ab", "bc"]) as nodes:
        publisher = Member(nodes["a"], tmp_path)
        publisher.store.add(DATA)
        RpcEndpoint(nodes["b"], SITE)
        far = Member(nodes["c"], tmp_path)
        nodes["a"].publish_nowait("here", b"", qos=1)  # so that a way to it is known
        asked = []
        far.transfers = Transfers(
            far.node, far.calls, far.store, SITE, lambda sha256: asked.append(sha256) or "abc"
        )
        await fetch_all({"c": far})
        assert set(asked) == {CONTENT.sha256}


@pytest.mark.slow
async def test_every_distant_device_is_asked_in_a_large_fleet(tmp_path):
    """Only one of them may have a stage. Neighbours that link meanwhile are asked, too."""
    distant = {f"d{number}" for number in range(200)}

    async with members(tmp_path, ["ab"]) as fleet:
        transfers = fleet["b"].transfers
        transfers._holders = lambda _: distant
        fetching = asyncio.create_task(transfers.fetch(CONTENT))
        await until(transfers.progress, "a pull without a source")
        pull = transfers._pulls[CONTENT.sha256]
        asked, now_ns = set(), time.monotonic_ns()
        for _ in range(2_000):
            now_ns += FAR_NS
            transfers._add_distant_sources(pull, now_ns)
            assert "a" in pull.puller.sources
            asked.update(pull.puller.sources)
        assert asked == {"a", *distant}
        for number in range(LINKS_MAX - 1):
            pull.puller.link_up(f"n{number}", now_ns)
        assert f"n{LINKS_MAX - 2}" in pull.puller.sources
        fetching.cancel()
        await asyncio.gather(fetching, return_exceptions=True)


@pytest.mark.slow
async def test_full_disk_ends_the_fetch_and_keeps_the_written_chunks(tmp_path, monkeypatch):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DATA)
        kept = fleet["b"].store.add(b"the version that runs").sha256
        taken, pwrite = [], os.pwrite

        def nearly_full(*arguments):
            if len(taken) == 10:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            taken.append(arguments)
            return pwrite(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", nearly_full)
            with pytest.raises(DiskFailed, match="No space left"):
                await fleet["b"].transfers.fetch(CONTENT)
        assert fleet["b"].store.read(kept) == b"the version that runs"
        assert fleet["b"].store.open(CONTENT).have.bit_count() == 10
        await fetch_all(fleet)


@pytest.mark.slow
async def test_file_that_is_too_large_is_not_requested(tmp_path):
    async with members(tmp_path, ["ab"]) as fleet:
        fleet["a"].store.add(DATA)
        small = Member(fleet["b"].node, tmp_path / "small", limit_bytes=1_000_000)
        with pytest.raises(ContentTooLargeError):
            await small.transfers.fetch(CONTENT)
        assert "unicast_sent" not in fleet["b"].node.statistics().mesh.counters


@pytest.mark.slow
async def test_damaged_chunks_are_not_sent(tmp_path):
    async with members(tmp_path, ["ab", "bc"]) as fleet:
        for name in "ac":
            fleet[name].store.add(DATA)
        with (tmp_path / "models-a" / CONTENT.sha256).open("r+b") as file:
            file.write(bytes(CONTENT.size_bytes))
        await fleet["b"].transfers.fetch(CONTENT)
        assert fleet["b"].store.read(CONTENT.sha256) == DATA
        assert copies_of(fleet["a"]) == 0


@pytest.mark.slow
async def test_fetch_cancelled_while_opening_leaves_no_file_open(tmp_path, monkeypatch):
    async with members(tmp_path, ["ab"]) as fleet:
        transfers, store = fleet["b"].transfers, fleet["b"].store
        loop, entered, go = asyncio.get_running_loop(), asyncio.Event(), threading.Event()
        opened, open_ = [], store.open

        def slowly(content):
            loop.call_soon_threadsafe(entered.set)
            assert go.wait(DEADLINE_S)
            opened.append(open_(content))
            return opened[0]

        monkeypatch.setattr(store, "open", slowly)
        fetching = asyncio.create_task(transfers.fetch(CONTENT))
        await entered.wait()
        fetching.cancel()
        await asyncio.sleep(0)
        go.set()
        await asyncio.gather(fetching, return_exceptions=True)
        assert fetching.cancelled()
        await until(lambda: opened, "an open file")
        with pytest.raises(DiskFailed, match="Bad file descriptor"):  # it is closed
            opened[0].write(0, bytes(CONTENT.span(0)[1]))


@pytest.mark.slow
async def test_device_goes_on_while_the_write_of_a_chunk_stalls(tmp_path, monkeypatch):
    resumed, write = threading.Event(), PartialFile.write

    def stalled(*arguments):
        assert resumed.wait(DEADLINE_S)
        write(*arguments)

    async with members(tmp_path, [("a", "b")]) as fleet:
        fleet["a"].store.add(DATA)
        monkeypatch.setattr(PartialFile, "write", stalled)
        fetching = asyncio.create_task(fetch_all(fleet))
        pulls = fleet["b"].transfers._pulls.values()
        await until(lambda: any(len(each.unwritten) > 1 for each in pulls), "further chunks")
        assert there(fleet["b"]) == 0
        resumed.set()
        await fetching
