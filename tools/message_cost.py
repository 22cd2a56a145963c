"""Measures the cost of one message for two linked nodes while no reader has a backlog.

Each node has its own process. One publishes 100 bytes at QoS 1. Either a persistent session at the other node reads
them, or a bridge sends them to a Mosquitto with a subscriber, with one or both nodes as its gateways.

- Up to 500 messages a second, each in its own turn: bytes written to files, bytes of the dirtied pages, bytes between
  the nodes, and CPU time, all including the last checkpoint; and the median latency.
- The same, but each message is synced before the next, as on a device by default. This adds the bytes that reach the
  disk, without the last checkpoint.
- A flood, with at most WINDOW messages in flight: messages a second, and CPU time.

`python tools/message_cost.py CHECKOUT...` compares checkouts from release 0.3.0 on. Their nodes run at the same time
and take turns at publishing, so a change in the machine's speed affects all alike.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from random import Random
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.bridge.connection import BridgeAt, Filter
from flockmq_broker.node.node import Node
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from multiprocessing.connection import Connection

ROUNDS: Final = 20
COUNT: Final = 150
"""Messages in each round; a flood has FLOOD_COUNT."""
PAUSE_S: Final = 0.002
FLOOD_COUNT: Final = 10_000
WINDOW: Final = 500
"""Maximum messages in flight in a flood. Mosquitto drops messages beyond 1,000 for one subscriber."""
WAIT_S: Final = 60.0
OTHER: Final = "b"
"""The node that does not publish."""


class _Case(NamedTuple):
    publisher: str
    gateways: str
    """The nodes that have the bridge; the one with the smallest name is active."""
    durability: Durability = Durability.PROCESS


CASES: Final = {
    "a session": _Case("a", ""),
    "a bridge at the publisher": _Case("a", "a"),
    "a bridge at the other": _Case("a", "b"),
    "two gateways, the publisher active": _Case("a", "ab"),
    "two gateways, the other active": _Case("c", "bc"),
}


class _Spent(NamedTuple):
    """The resources that a process has used. Writes to asyncio's sockets are not counted as file writes."""

    written_bytes: float
    pages_bytes: float
    cpu_s: float

    @staticmethod
    def so_far() -> _Spent:
        counts = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
        return _Spent(int(counts["wchar"]), int(counts["write_bytes"]), time.process_time())

    def until_now(self) -> _Spent:
        return _Spent(*(now - then for now, then in zip(self.so_far(), self, strict=True)))


class _Subscriber:
    """A `mosquitto_sub` with a persistent session, which prints when each message arrives."""

    def __init__(self) -> None:
        self.arrived_s: list[float] = []

    async def start(self, port: int) -> None:
        options = f"-p {port} -i reader -c -q 1 --nodelay -t t/# -F %U".split()
        self._process = await asyncio.create_subprocess_exec(
            "mosquitto_sub", *options, stdout=subprocess.PIPE
        )

    async def has(self, count: int) -> None:
        assert self._process.stdout is not None, "it is a pipe"
        async with asyncio.timeout(WAIT_S):
            while len(self.arrived_s) < count:
                self.arrived_s.append(float(await self._process.stdout.readline()))

    async def stop(self) -> None:
        self._process.terminate()
        await self._process.wait()


def _disk_bytes() -> int:
    """Return the bytes that all programs have written to the temporary files' disk; 0 if there is no disk."""
    device = Path(tempfile.gettempdir()).stat().st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counts.read_text().split()[6]) * 512 if counts.exists() else 0


def _traffic_bytes(node: Node) -> int:
    return sum(peer.bytes_in + peer.bytes_out for peer in node.statistics().mesh.peers)


def _message(noise: Random, number: int) -> tuple[str, str]:
    return f"t/{number % 100}", noise.randbytes(10).hex().ljust(100)


@contextmanager
def _mosquitto() -> Iterator[int]:
    """Run a Mosquitto, and yield its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.NamedTemporaryFile("w") as settings:
        settings.write(f"listener {port} 127.0.0.1\nallow_anonymous true\n")
        settings.write("set_tcp_nodelay true\nlog_dest none\n")
        settings.flush()
        with subprocess.Popen(["mosquitto", "-c", settings.name]) as hub:
            try:
                yield port
            finally:
                hub.terminate()


@asynccontextmanager
async def _node(name: str, case: _Case, hub_port: int) -> AsyncIterator[Node]:
    bridge = BridgeAt("hub", "home", BrokerAddress("127.0.0.1", hub_port), (), (Filter("t/#", 1),))
    with tempfile.TemporaryDirectory() as folder:
        bridges = [bridge] * (name in case.gateways)
        node = Node(name, Store(Path(folder)), port=0, bridges=bridges, durability=case.durability)
        await node.start()
        yield node
        await node.stop()


def _run_other(case: _Case, hub_port: int, parent: Connection) -> None:
    """Run the other node. Send its port, then the resources that it used between the parent's two signals."""

    async def run() -> None:
        async with _node(OTHER, case, hub_port) as node:
            parent.send(node.port)
            await asyncio.to_thread(parent.recv)
            before = _Spent.so_far()
            await asyncio.to_thread(parent.recv)
        parent.send(tuple(before.until_now()))

    asyncio.run(run())


@asynccontextmanager
async def _site(
    case: _Case, hub_port: int, spent: list[_Spent]
) -> AsyncIterator[tuple[Node, _Subscriber]]:
    """Start both nodes, and yield the publishing node and the subscriber. Finally, add their usage to `spent`."""
    pipe, its_end = multiprocessing.Pipe()
    other = multiprocessing.get_context("spawn").Process(
        target=_run_other, args=(case, hub_port, its_end), daemon=True
    )
    other.start()
    other_port = pipe.recv()
    async with _node(case.publisher, case, hub_port) as node:
        node.dial(Neighbour(OTHER, "127.0.0.1", other_port))
        await asyncio.sleep(1)
        subscriber = _Subscriber()
        await subscriber.start(hub_port if case.gateways else other_port)
        # By then one gateway is active, and the other on standby.
        await asyncio.sleep(7 if case.gateways else 1)
        pipe.send("begin")
        before = _Spent.so_far()
        yield node, subscriber
        pipe.send("end")
    spent += before.until_now(), _Spent(*pipe.recv())
    await subscriber.stop()
    other.join()


async def _rounds() -> AsyncIterator[int]:
    """Yield each round's number when it is this checkout's turn. End when all checkouts have finished."""
    for number in range(ROUNDS + 1):
        sys.stdout.write("\n")
        sys.stdout.flush()
        await asyncio.to_thread(input)
        if number < ROUNDS:
            yield number


async def _one_by_one(case: _Case, hub_port: int) -> dict[str, float]:
    spent: list[_Spent] = []
    async with _site(case, hub_port, spent) as (node, subscriber):
        noise, sent_s, traffic = Random(0), [], -_traffic_bytes(node)
        disk_bytes = 0
        async for _ in _rounds():
            disk_bytes -= _disk_bytes()
            for number in range(COUNT):
                message = _message(noise, number)
                sent_s.append(time.time())
                await node.publish(*message, qos=1)
                await asyncio.sleep(PAUSE_S)
            await subscriber.has(len(sent_s))
            disk_bytes += _disk_bytes()
        traffic += _traffic_bytes(node)
    written, pages, spent_s = (sum(each) / len(sent_s) for each in zip(*spent, strict=True))
    latency_s = median(end - start for start, end in zip(sent_s, subscriber.arrived_s, strict=True))
    is_synced = case.durability is Durability.POWER
    # After a sync the kernel counts more pages than are written. Without syncs the disk is written at any time.
    stored = {} if is_synced else {"in changed pages": pages}
    if is_synced and disk_bytes:
        stored = {"at the disk": disk_bytes / len(sent_s)}
    return {
        "bytes written": written,
        **stored,
        "between the nodes": traffic / len(sent_s),
        "CPU time, us": spent_s * 1e6,
        "latency, us": latency_s * 1e6,
    }


async def _flood(case: _Case, hub_port: int) -> dict[str, float]:
    spent: list[_Spent] = []
    async with _site(case, hub_port, spent) as (node, subscriber):
        noise, taken_s = Random(0), 0.0
        async for done in _rounds():
            began_s = time.perf_counter()
            for number in range(done * FLOOD_COUNT, (done + 1) * FLOOD_COUNT):
                if number % 100 == 0:
                    await subscriber.has(number + 100 - WINDOW)
                node.publish_nowait(*_message(noise, number), qos=1)
            await subscriber.has((done + 1) * FLOOD_COUNT)
            taken_s += time.perf_counter() - began_s
    count = ROUNDS * FLOOD_COUNT
    return {
        "flood: messages a second": count / taken_s,
        "flood: CPU time, us": sum(each.cpu_s for each in spent) / count * 1e6,
        "flood: of the busier node": max(each.cpu_s for each in spent) / count * 1e6,
    }


async def _synced(case: _Case, hub_port: int) -> dict[str, float]:
    figures = await _one_by_one(case._replace(durability=Durability.POWER), hub_port)
    return {f"synced: {name}": value for name, value in figures.items()}


MEASURES: Final = {"one by one": _one_by_one, "synced": _synced, "flood": _flood}


def _compare(checkouts: list[str], case: str, measure: str) -> Iterator[str]:
    """Yield a line for each figure: its value for each checkout, and the ratio of the last to the first."""
    command = [sys.executable, "-P", __file__, "--measure", measure, "--case", case]
    with ExitStack() as stack:
        pipes = []
        for checkout in checkouts:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
                env=os.environ | {"PYTHONPATH": f"{checkout}:{checkout}/agent:{checkout}/broker"},
            )
            stack.enter_context(process)
            assert process.stdin is not None, "it is a pipe"
            assert process.stdout is not None, "it is a pipe"
            pipes.append((process.stdin, process.stdout))
        for _, answers in pipes:
            answers.readline()
        for _ in range(ROUNDS + 1):
            lines = []
            for turns, answers in pipes:
                turns.write(b"\n")
                lines.append(answers.readline())
    results = [json.loads(line) for line in lines]
    for name in results[0]:
        values = "".join(f"{each[name]:10.1f}" for each in results)
        yield f"  {name:28}{values}{results[-1][name] / (results[0][name] or 1):8.2f}\n"


def main() -> None:
    """Print the costs of one message."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("checkouts", nargs="*", default=["."])
    parser.add_argument("--case", choices=CASES, help="only this one")
    parser.add_argument("--measure", choices=MEASURES, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.measure:
        with _mosquitto() as port:
            result = asyncio.run(MEASURES[options.measure](CASES[options.case], port))
        sys.stdout.write(f"{json.dumps(result)}\n")
        return
    for case in [options.case] if options.case else CASES:
        sys.stdout.write(f"{case}\n")
        for measure in MEASURES:
            sys.stdout.writelines(_compare(options.checkouts, case, measure))


if __name__ == "__main__":
    main()
