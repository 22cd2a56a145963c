"""Measures what a message costs two linked nodes while nobody is behind: bytes written, traffic and processor time.

One node publishes 100 bytes at QoS 1, up to 500 times a second, each in a turn of its own. At the other, a persistent
session reads them, or a bridge sends them to a Mosquitto; or both are its gateways. The last checkpoint counts.

It uses only what release 0.3.0 has. To compare, run `python -P tools/message_cost.py` with each checkout in PYTHONPATH.
"""

from __future__ import annotations

import asyncio
import socket
import sys
import tempfile
import time
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

from flockmq.broker.bridge.bridge import BridgeAt, Filter
from flockmq.broker.links.link import Neighbour
from flockmq.broker.mqtt import packets
from flockmq.broker.mqtt.client.client import BrokerAddress
from flockmq.broker.node import Node
from flockmq.broker.store.commits import Durability
from flockmq.broker.store.store import Store

if TYPE_CHECKING:
    from collections.abc import Callable

COUNT: Final = 3_000
PAUSE_S: Final = 0.002
WAIT_S: Final = 60.0
GATEWAYS: Final = {"a session": "", "a bridge": "b", "two gateways": "ab"}


async def _until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not condition():  # noqa: ASYNC110 - nodes have no event for this
            await asyncio.sleep(0.1)


def _written_bytes() -> int:
    """Return what this process has written to files; asyncio's sockets are not counted there."""
    return int(Path("/proc/self/io").read_text().split("wchar:")[1].split()[0])


def _traffic_bytes(node: Node) -> int:
    return sum(peer.bytes_in + peer.bytes_out for peer in node.statistics().mesh.peers)


async def _subscribe(port: int, received: list[int]) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(packets.encode_connect("reader", 0, clean_session=False))
    writer.write(packets.encode_subscribe(1, [("t/#", 1)]))
    parser = packets.PacketParser()
    while data := await reader.read(1 << 16):
        parser.feed(data)
        for kind, flags, body in parser.packets():
            if kind == packets.PUBLISH:
                received.append(packets.parse_publish(flags, body)[2])
                writer.write(packets.encode_ack(packets.PUBACK, received[-1]))
    writer.close()


async def _measure(folder: Path, gateways: str, port: int) -> str:
    bridge = BridgeAt("hub", "home", BrokerAddress("127.0.0.1", port), (), (Filter("t/#", 1),))
    a, b = nodes = [
        Node(
            name,
            Store(folder / name),
            port=0,
            bridges=[bridge] * (name in gateways),
            durability=Durability.PROCESS,
        )
        for name in "ab"
    ]
    for node in nodes:
        await node.start()
    b.dial(Neighbour("a", "127.0.0.1", a.port))
    received: list[int] = []
    reading = None if gateways else asyncio.create_task(_subscribe(b.port, received))
    await asyncio.sleep(8)  # a gateway is active then, and the other one silent
    noise, began = Random(0), (_written_bytes(), _traffic_bytes(a), time.process_time())
    for number in range(COUNT):
        await a.publish(f"t/{number % 100}", noise.randbytes(10).hex().ljust(100), qos=1)
        await asyncio.sleep(PAUSE_S)

    def arrived() -> int:
        bridges = [each for node in nodes for each in node.statistics().bridges]
        return len(received) + sum(each.counters.get("out", 0) for each in bridges)

    await _until(lambda: arrived() >= COUNT)
    traffic = _traffic_bytes(a) - began[1]
    for node in nodes:
        await node.stop()
    if reading is not None:
        await reading
    written, spent_us = _written_bytes() - began[0], (time.process_time() - began[2]) * 1e6
    return f"{written / COUNT:.0f} bytes written, {traffic / COUNT:.1f} sent, {spent_us / COUNT:.0f} us"


async def main() -> None:
    """Print the costs of one message."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    quiet = asyncio.subprocess.DEVNULL
    hub = await asyncio.create_subprocess_exec("mosquitto", "-p", str(port), stderr=quiet)
    try:
        for name, gateways in GATEWAYS.items():
            with tempfile.TemporaryDirectory() as folder:
                sys.stdout.write(f"{name}: {await _measure(Path(folder), gateways, port)}\n")
    finally:
        hub.terminate()
        await hub.wait()


if __name__ == "__main__":
    asyncio.run(main())
