"""`backlog`: measures the cost of queued messages, with a node in this process and payloads of 100 bytes.

- Journal bytes for a message that is committed alone, with 0, 1 and 100 offline sessions.
- The peak memory growth of this process while a million messages are queued for an offline session. As many were
  published without a subscriber before, so that the mesh's own log is already full. The size of the delivery log
  follows.
- Delivery log entries scanned per second of CPU time, for a session that subscribes to one topic in 1,000.
- How many of 300,000 messages that a network partition has delayed never reach a connected subscriber.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

from bench.common.memory import own_mb
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.common.waiting import until
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import Node
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import JOURNAL, Store

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

__all__ = ["run"]

TOPICS: Final = 1000
QUEUED: Final = Limits().queue_messages_max
AT_ONCE: Final = 100
SILENCE_S: Final = 30.0
"""After this long without a message, the remaining messages count as missing."""
_noise: Final = Random(0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all parts, or those in `only`: journal, million, cut."""
    result, parts = BenchResult("backlog"), only or ["journal", "million", "cut"]
    with tempfile.TemporaryDirectory(prefix="flockmq-bench-") as name:
        folder = Path(name)
        if "million" in parts:  # first, while this process has freed no memory
            note_position("part", 1, 3, "million")
            await _million(result, folder / "million", 20_000 if quick else 1_000_000)
        if "journal" in parts:
            note_position("part", 2, 3, "journal")
            sizes = {
                sessions: await _journal_bytes(folder / f"journal-{sessions}", sessions)
                for sessions in (0, 1, 100)
            }
            result.add("flockmq", **{f"journal_bytes_{n}_absent": b for n, b in sizes.items()})
            result.ratios["journal_100_vs_1_absent"] = sizes[100] / sizes[1]
        if "cut" in parts:
            note_position("part", 3, 3, "cut")
            missing = await _missing_after_a_cut(folder, 20_000 if quick else 300_000)
            result.ratios["missing_after_a_cut"] = missing
            if missing:
                result.problems.append(f"{missing} messages are missing after a cut")
    return result


@asynccontextmanager
async def _node(folder: Path, name: str = "a") -> AsyncIterator[Node]:
    node = Node(name, Store(folder), port=0, durability=Durability.PROCESS)
    await node.start()
    try:
        yield node
    finally:
        await node.stop()


class _Client:
    """A subscriber at QoS 1 with a persistent session."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._parser = packets.PacketParser()
        self.is_subscribed = False
        self.received = 0
        self.is_in_order = True
        self._last = b""

    async def read(self) -> None:
        """Read the next packets, and acknowledge the messages among them."""
        self._parser.feed(await asyncio.wait_for(self._reader.read(1 << 16), SILENCE_S))
        acknowledgements = []
        for kind, flags, body in self._parser.packets():
            self.is_subscribed = self.is_subscribed or kind == packets.SUBACK
            if kind == packets.PUBLISH:
                _, payload, packet_id = packets.parse_publish(flags, body)
                self.is_in_order = self.is_in_order and payload > self._last
                self.received, self._last = self.received + 1, payload
                acknowledgements.append(packets.encode_ack(packets.PUBACK, packet_id))
        self._writer.write(b"".join(acknowledgements))


@asynccontextmanager
async def _client(node: Node, name: str, topic_filter: str) -> AsyncIterator[_Client]:
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    client = _Client(reader, writer)
    writer.write(packets.encode_connect(name, 0, clean_session=False))
    writer.write(packets.encode_subscribe(1, [(topic_filter, 1)]))
    try:
        while not client.is_subscribed:
            await client.read()
        yield client
    finally:
        writer.close()
        await until(lambda: node.clients.sessions[name].output is None)


async def _leave(node: Node, name: str, topic_filter: str) -> None:
    async with _client(node, name, topic_filter):
        pass


def _payload(number: int) -> bytes:
    """Return a reading in which a fifth of the bytes is random."""
    noise = _noise.randbytes(10).hex().encode()
    return (b'{"number":"%09d","values":"%s","unit":"' % (number, noise)).ljust(98, b"c") + b'"}'


async def _publish(node: Node, first: int, count: int) -> None:
    for number in range(first, first + count):
        topic = f"t/{number % TOPICS}"
        if number % AT_ONCE < AT_ONCE - 1:
            node.publish_nowait(topic, _payload(number), qos=1)
        else:  # this also waits until the node has noticed that a neighbour is cut off
            await node.publish(topic, _payload(number), qos=1)


async def _journal_bytes(folder: Path, sessions: int) -> float:
    def size_bytes() -> int:
        return sum(len(path.read_bytes().rstrip(b"\0")) for path in folder.glob(f"{JOURNAL}*"))

    async with _node(folder) as node:
        for number in range(sessions):
            await _leave(node, f"client-{number}", "t/#")
        before = size_bytes()
        for number in range(TOPICS):
            await node.publish(f"t/{number}", _payload(number), qos=1)
        return (size_bytes() - before) / TOPICS


async def _million(result: BenchResult, folder: Path, count: int) -> None:
    async def highest_mb(start: int) -> float:
        highest = 0.0
        for first in range(start, count, 5000):
            await _publish(node, first, 5000)
            highest = max(highest, own_mb(os.getpid()))
        return highest

    async with _node(folder) as node:
        before_mb = await highest_mb(0)
        await _leave(node, "all", "t/#")
        await _publish(node, 0, QUEUED)
        # With this many sessions, nothing waits in their queues.
        for number in range(8):
            await _leave(node, f"rare-{number}", "t/7")
        result.ratios["memory_more_mb"] = await highest_mb(QUEUED) - before_mb
    async with _node(folder) as node:
        await _history_recalled(node)
        result.add(
            "flockmq",
            log_bytes_per_message=node.statistics().broker.log.size_bytes / (count - QUEUED),
        )
        for name, topic_filter, wanted in (
            ("rare-0", "t/7", (count - QUEUED) // TOPICS),
            ("all", "t/#", count),
        ):
            began_s = time.process_time()
            async with _client(node, name, topic_filter) as client:
                await _receive(client, wanted)
            per_s = (count if name == "all" else count - QUEUED) / (time.process_time() - began_s)
            if name == "all":
                result.add("flockmq", sent_per_s=per_s)
            else:
                result.ratios["scanned_per_s"] = per_s
            if client.received != wanted or not client.is_in_order:
                result.problems.append(f"{name} got {client.received} of {wanted}, or out of order")


async def _history_recalled(node: Node) -> None:
    """Wait until a node has replayed the mesh's own log after its start, which takes many turns."""
    before = None
    while (rebuilt := node.statistics().mesh.counters.get("rebuilt", 0)) != before:
        before = rebuilt
        await asyncio.sleep(0.1)


async def _receive(client: _Client, count: int) -> None:
    with suppress(TimeoutError):
        while client.received < count:
            await client.read()


async def _missing_after_a_cut(folder: Path, count: int) -> int:
    async with _node(folder / "a") as a, _node(folder / "b", "b") as b:
        b.dial(Neighbour("a", "127.0.0.1", a.port))
        async with _client(b, "connected", "t/#") as client:
            await _publish(a, 0, AT_ONCE)
            await _receive(client, AT_ONCE)
            a.fault_switch.silence(["b"])
            b.fault_switch.silence(["a"])
            await _publish(a, AT_ONCE, count)
            a.fault_switch.restore()
            b.fault_switch.restore()
            await _receive(client, AT_ONCE + count)
            return AT_ONCE + count - client.received if client.is_in_order else count
