"""Fetches model files from neighbours and serves them, by connecting `ChunkScheduler` and the store to the mesh.

Queries are calls. Chunks have the lowest priority, so urgent messages overtake them on every link. A turn serves only a
few chunks; slow work, such as digesting or syncing whole files, runs in threads. A file in progress is served, too.

Chunks that other files on this device contain are copied from there. For the rest, `pull.py` decides which neighbour to
ask. While no device has the file, a fetch waits. If it fails, the chunks already fetched are kept.
"""

from __future__ import annotations

import asyncio
import time
from functools import cache
from itertools import takewhile
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakValueDictionary

import msgspec

from flockmq_agent.models.errors import DiskFailed, TransferError
from flockmq_agent.models.limits import (
    ASK_DEADLINE_MS,
    CHUNK_DEADLINE_MS,
    CHUNKS_SYNC,
    DISTANT_MAX,
    FAR_MAX,
    FAR_NS,
    PATIENCE_MAX_NS,
    PULLS_MAX,
    SERVE_CHUNKS,
    UPLOADS_MAX,
)
from flockmq_agent.models.transfer.chunks import (
    SERVICE,
    ChunkInvalid,
    ChunkQuery,
    ChunkReply,
    decode_bitmap,
    decode_chunk,
    decode_query,
    decode_reply,
    encode_bitmap,
    encode_chunk,
    transfer_id,
)
from flockmq_agent.models.transfer.pull import ChunkScheduler
from flockmq_broker.api.errors import CallFailed, CallTimeout, Refused, Unreachable
from flockmq_broker.api.runtime import (
    cancel_and_wait,
    get_logger,
    run_to_completion,
    start_task,
    store_newest,
)
from flockmq_broker.api.topics import chunk_topic, parse

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.transfer.chunks import Chunk
    from flockmq_agent.models.transfer.content_store import ContentStore
    from flockmq_agent.models.transfer.partial_file import PartialFile
    from flockmq_agent.models.transfer.pull import ChunkRequest, PullStatistics
    from flockmq_broker.api.node import BrokerNode, Request, RpcEndpoint
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

_S: Final = 1_000_000_000
UNWRITTEN_MAX: Final = 64
"""No further chunks are requested while this many wait for the disk. The value is an estimate."""


class FetchProgress(NamedTuple):
    """The progress of a fetch."""

    chunks_there: int
    chunks: int
    peers: tuple[str, ...]
    """Neighbours that have any of its chunks."""
    counted: PullStatistics


class _Pull:
    """A file in progress."""

    def __init__(self, puller: ChunkScheduler, partial: PartialFile, reused: int) -> None:
        self.puller = puller
        self.partial = partial
        self.reused = reused
        """The chunks that came from this device's other files, as a bitmap."""
        self.whole: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.timer: asyncio.Handle | None = None
        self.unwritten: dict[int, bytes] = {}
        """The checked chunks that wait for the disk, by index."""
        self.writer: asyncio.Task[None] | None = None
        """The task that writes received chunks to disk; None while no chunk is waiting."""
        self.unsynced = 0
        self.source_seen_ns = time.monotonic_ns()
        """Time when a neighbour last had a missing chunk, or distant devices were added."""
        self.distant: list[str] = []
        """Distant devices that are queried, the latest last."""

    def write(self, chunks: dict[int, bytes]) -> None:
        """Write chunks. Blocks; call it in a thread."""
        for index, data in chunks.items():
            self.partial.write(index, data)

    async def close(self) -> None:
        """Accept no more chunks, and wait until the accepted ones are written."""
        self.whole.cancel()
        if self.writer is not None:
            await asyncio.wait({self.writer})

    def fail(self, error: TransferError) -> None:
        if not self.whole.done():
            self.whole.set_exception(error)


class Transfers:
    """Fetches and serves the files of one device.

    Args:
        node: The device's node.
        calls: The device's call service.
        store: The device's store.
        site: The site in the topics.
        holders: Returns the devices that claim to have a file, by digest. They are asked if no neighbour has the file.
    """

    def __init__(
        self,
        node: BrokerNode,
        calls: RpcEndpoint,
        store: ContentStore,
        site: str,
        holders: Callable[[str], Iterable[str]] = lambda _: (),
    ) -> None:
        self._node = node
        self._calls = calls
        self._store = store
        self._site = site
        self._holders = holders
        self._prefix = f"flock/v1/{site}/chunk/{node.device}/"
        self._pulls: dict[str, _Pull] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A lock for each file with waiting callers, so that the file is fetched only once."""
        self._tasks: set[asyncio.Task[None]] = set()
        self.uploader = node.device
        """The device in whose name an operator may upload chunks, besides this one: `rollout/upload_receiver.py`."""
        self.uploaded: dict[str, int] = {}
        """Bytes sent to other devices, by file."""
        self._random = Random(node.device)  # noqa: S311 - selects devices to ask, not security
        self._listen = cache(
            lambda: node.subscribe(self._on_messages, prefixes=(self._prefix,), takes_samples=True)
        )
        """Subscribes to the node's messages on its first call. Before the first fetch, no message is relevant."""
        node.watch_links(self._on_link)
        calls.serve(SERVICE, self._serve)

    async def fetch(self, content: FileDigests) -> bytes | None:
        """Fetch a file into the store, and return its checked bytes. Return None at once if it is already there.

        Raises:
            TransferError: The file is too large, the store is full, the disk failed, or the digests contradict each
                other.
        """
        name = content.sha256
        lock = self._locks.setdefault(name, asyncio.Lock())
        async with lock:
            if self._store.holds(name):
                return None
            self._store.check(content)
            return await self._pull(content)

    def announce(self, content: FileDigests) -> None:
        """Tell the neighbours of a file that was not fetched, so that those who wait for it need not ask again."""
        for peer in self._node.links.reachable():
            self._send_chunk(peer, content, 0, self._have(content), b"")

    def progress(self) -> dict[str, FetchProgress]:
        """Return the progress of each fetch, by digest."""
        now_ns = time.monotonic_ns()
        return {
            name: FetchProgress(
                pull.puller.have.bit_count() - len(pull.unwritten),
                pull.puller.content.count,
                tuple(pull.puller.peers),
                pull.puller.statistics(now_ns),
            )
            for name, pull in self._pulls.items()
        }

    async def close(self) -> None:
        """Cancel all tasks. Cancel the callers of `fetch` first."""
        await cancel_and_wait(*self._tasks)

    # Fetching.

    async def _pull(self, content: FileDigests) -> bytes | None:
        store = self._store
        partial = await run_to_completion(asyncio.to_thread(store.open, content), store.release)
        try:
            reused = await run_to_completion(asyncio.to_thread(store.reuse_chunks, partial))
            return await self._pull_missing(partial, reused)
        finally:
            store.release(partial)

    async def _pull_missing(self, partial: PartialFile, reused: int) -> bytes | None:
        """Fetch the chunks that an open file lacks, and commit it."""
        content = partial.content
        now_ns = time.monotonic_ns()
        puller = ChunkScheduler(content, partial.have, self._node.device, now_ns)
        self._listen()
        pull = self._pulls[content.sha256] = _Pull(puller, partial, reused)
        for peer in self._node.links.reachable():
            puller.link_up(peer, now_ns)
        try:
            self._step(pull)
            await pull.whole
            return await run_to_completion(asyncio.to_thread(self._store.finish, partial))
        finally:
            if pull.timer is not None:
                pull.timer.cancel()
            try:
                await run_to_completion(pull.close())
            finally:
                del self._pulls[content.sha256]
                for other in self._pulls.values():
                    self._schedule(other)  # `other` may have been queued behind this fetch

    def _step(self, pull: _Pull) -> None:
        """Send what the fetch needs now, and schedule the next step."""
        if pull.whole.done():
            return
        puller = pull.puller
        if self._store.holds(puller.content.sha256):  # imported from a package meanwhile
            pull.whole.set_result(None)
            return
        now_ns = time.monotonic_ns()
        self._add_distant_sources(pull, now_ns)
        puller.waits = self._is_behind(pull, now_ns) or len(pull.unwritten) >= UNWRITTEN_MAX
        for request in puller.queries(now_ns):
            self._spawn(self._query(pull, request))
        for peer in puller.peers_to_notify(now_ns):
            self._send_chunk(peer, puller.content, 0, puller.have, b"")
        if puller.whole:
            if not pull.unwritten:
                pull.whole.set_result(None)
            return
        if pull.timer is not None:
            pull.timer.cancel()
        delay_s = max(0, puller.next_ns(now_ns) - now_ns) / _S
        pull.timer = asyncio.get_running_loop().call_later(delay_s, self._step, pull)

    def _is_behind(self, pull: _Pull, now_ns: int) -> bool:
        """Return whether a fetch must queue, because PULLS_MAX earlier fetches have a source.

        Fetches without a source do not block others.
        """
        if len(self._pulls) <= PULLS_MAX:
            return False
        earlier = takewhile(lambda other: other is not pull, self._pulls.values())
        return sum(other.puller.has_source(now_ns) for other in earlier) >= PULLS_MAX

    def _add_distant_sources(self, pull: _Pull, now_ns: int) -> None:
        """Add a few distant devices as sources when no neighbour has had a missing chunk for long."""
        # A neighbour that has started may itself wait for a slow link. Do not add traffic to that
        # link too soon. Reused chunks are no sign that a neighbour has started.
        timeout_ns = PATIENCE_MAX_NS if pull.puller.have & ~pull.reused else FAR_NS
        if pull.puller.has_source(now_ns):
            pull.source_seen_ns = now_ns
        elif now_ns - pull.source_seen_ns >= timeout_ns:
            pull.source_seen_ns = now_ns
            known_devices = {self._node.device, *pull.puller.sources}
            holders = sorted(set(self._holders(pull.puller.content.sha256)) - known_devices)
            added = self._random.sample(holders, min(FAR_MAX, len(holders)))
            pull.distant += added
            linked = set(self._node.links.reachable())
            for device in pull.distant[:-DISTANT_MAX]:
                if device not in linked:
                    pull.puller.link_down(device, now_ns)
            del pull.distant[:-DISTANT_MAX]
            for device in added:
                pull.puller.link_up(device, now_ns)

    async def _query(self, pull: _Pull, request: ChunkRequest) -> None:
        puller, content = pull.puller, pull.puller.content
        have = encode_bitmap(puller.have, content.count)
        query = ChunkQuery(content.sha256, content.chunk_bytes, have, request.want)
        coming: tuple[int, ...] | None = None
        try:
            payload = msgspec.json.encode(query)
            data = await self._calls.call(
                request.peer, SERVICE, payload, timeout=ASK_DEADLINE_MS / 1000
            )
            reply = decode_reply(data)
            bits = None if reply.have is None else decode_bitmap(reply.have, content.count)
            puller.on_have(request.peer, bits)
            coming = reply.coming
        except Refused:
            coming = ()  # a temporary local limit
        except CallFailed as error:
            if error.kind == "no-service":
                puller.on_have(request.peer, None)
                coming = ()
        except (CallTimeout, Unreachable, ChunkInvalid):
            pass
        now_ns = time.monotonic_ns()
        if coming is None:
            puller.on_no_reply(request.peer, request.want, now_ns)
        else:
            puller.on_reply(request.peer, request.want, coming, now_ns)
        self._step(pull)

    def _on_messages(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.rebuild:
                continue
            names = parse(message.topic)
            if not names or names["from"] != message.origin:
                continue
            for pull in list(self._pulls.values()):
                if transfer_id(pull.puller.content.sha256) == names["id"]:
                    self._on_chunk(pull, message.origin, message.payload)

    def _on_chunk(self, pull: _Pull, peer: str, payload: bytes) -> None:
        puller = pull.puller
        now_ns = time.monotonic_ns()
        try:
            chunk = decode_chunk(payload, puller.content.count)
        except ChunkInvalid as error:
            logger.warning("%s: malformed chunk from %s: %s", self._node.device, peer, error)
            puller.on_invalid(peer, now_ns)
            return
        puller.on_have(peer, chunk.have)
        if chunk.data and not pull.whole.done() and self._accept_chunk(puller, peer, chunk, now_ns):
            pull.unwritten[chunk.index] = chunk.data
            if pull.writer is None:
                pull.writer = start_task(self._write(pull), "writing chunks")
        self._schedule(pull)

    async def _write(self, pull: _Pull) -> None:
        """Write the waiting chunks in a thread, since the disk may stall."""
        try:
            while chunks := dict(pull.unwritten):
                await asyncio.to_thread(pull.write, chunks)
                for index in chunks:
                    del pull.unwritten[index]
                pull.unsynced += len(chunks)
                if pull.unsynced >= CHUNKS_SYNC:
                    pull.unsynced = 0
                    self._spawn(self._sync(pull))
                self._schedule(pull)
        except DiskFailed as error:
            pull.fail(error)
        except RuntimeError as error:
            pull.fail(DiskFailed(f"no thread can be started to write {pull.partial.path}: {error}"))
        finally:
            pull.writer = None

    def _accept_chunk(self, puller: ChunkScheduler, peer: str, chunk: Chunk, now_ns: int) -> bool:
        """Check a chunk. An operator uploads under the name of this device, or of the one it is connected to."""
        uploaders = {self._node.device, self.uploader}
        if peer in uploaders and not puller.is_awaiting(peer, chunk.index):
            return puller.add_chunk(chunk.index, chunk.data)
        return puller.on_chunk(peer, chunk.index, chunk.data, now_ns)

    def _schedule(self, pull: _Pull) -> None:
        """Run the next step at the end of this turn, once for all its chunks."""
        if pull.timer is not None:
            pull.timer.cancel()
        pull.timer = asyncio.get_running_loop().call_soon(self._step, pull)

    async def _sync(self, pull: _Pull) -> None:
        if pull.whole.done():
            return  # `finish` syncs it
        try:
            await asyncio.to_thread(pull.partial.sync)
        except DiskFailed as error:
            pull.fail(error)

    def _on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - the node calls it by position
        now_ns = time.monotonic_ns()
        for pull in self._pulls.values():
            if up:
                pull.puller.link_up(peer, now_ns)
            else:
                pull.puller.link_down(peer, now_ns)
            self._schedule(pull)

    # Serving.

    async def _serve(self, request: Request) -> bytes:
        query = decode_query(request.payload)
        pull = self._pulls.get(query.sha256)
        content = pull.puller.content if pull else self._store.content(query.sha256)
        if content is None or content.chunk_bytes != query.chunk_bytes:
            return msgspec.json.encode(ChunkReply())
        if pull is not None:
            pull.puller.on_have(request.sender, decode_bitmap(query.have, content.count))
        coming: list[int] = []
        for index in query.want:
            if coming and len(coming) % SERVE_CHUNKS == 0:
                await asyncio.sleep(0)  # send the next ones in another turn
            data = self._read(content, index)
            if data is None:
                continue
            if not self._send_chunk(request.sender, content, index, self._have(content), data):
                break
            coming.append(index)
        if pull is not None:
            pull.puller.on_have_sent(request.sender, time.monotonic_ns())
            self._schedule(pull)
        have = encode_bitmap(self._have(content), content.count)
        return msgspec.json.encode(ChunkReply(have, tuple(coming)))

    def _have(self, content: FileDigests) -> int:
        pull = self._pulls.get(content.sha256)
        if pull is not None:
            return pull.puller.have
        return (1 << content.count) - 1 if self._store.holds(content.sha256) else 0

    def _read(self, content: FileDigests, index: int) -> bytes | None:
        pull = self._pulls.get(content.sha256)
        if pull is None:
            return self._store.chunk(content.sha256, index)
        if not pull.puller.have >> index & 1:
            return None
        data = pull.unwritten.get(index) or pull.partial.read(index)
        if data is None:
            pull.puller.on_chunk_lost(index)
        return data

    def _send_chunk(
        self, peer: str, content: FileDigests, index: int, have: int, data: bytes
    ) -> bool:
        """Send a chunk, or only the bitmap if `data` is empty. Return False if too much is in transit."""
        topic = chunk_topic(
            site=self._site,
            to=peer,
            sender=self._node.device,
            transfer=transfer_id(content.sha256),
        )
        payload = encode_chunk(index, have, content.count, data)
        try:
            self._node.publish_nowait(topic, payload, deadline_ms=CHUNK_DEADLINE_MS)
        except Refused:
            return False
        if data:
            uploaded_bytes = self.uploaded.get(content.sha256, 0) + len(data)
            store_newest(self.uploaded, content.sha256, uploaded_bytes, UPLOADS_MAX)
        return True

    def _spawn(self, coroutine: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
