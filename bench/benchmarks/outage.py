"""`outage`: a bridged Mosquitto returns after missing a million readings, and a gateway dies during the catch-up.

Two linked gateways with `keep = "7d"` publish half of the readings each, on 100 topics, while the broker is down. Their
clocks are advanced in ten steps, so that the oldest readings end up an hour short of a week old. A few more are an hour
over a week old: these must not arrive, and must be reported as lost. The active gateway is killed once a subscriber at
the broker has half of the readings. The rate is measured over the first half.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from bench.brokers.brokers import start_mosquitto
from bench.common.node_role import NodeRole
from bench.common.processes import BenchFailed, Processes, RoleProcess, free_port
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.common.waiting import until
from flockmq_broker.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.bridge.connection import BridgeAt, Filter
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import Node
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Gateway", "run"]

WEEK_S: Final = 7 * 86_400
HOUR_S: Final = 3_600
JUMPS: Final = 10
TOO_OLD: Final = 1_000
"""Number of readings per gateway that are older than a week. Their numbers are negative."""
TOPICS: Final = 50
"""Number of topics per gateway."""
AT_ONCE: Final = 100
STEP: Final = 10_000
"""Number of readings that one request makes a gateway publish."""
SILENCE_S: Final = 30.0
"""After this long without a message, the remaining messages count as missing."""


class Gateway(NodeRole):
    """A device with a bridge that keeps everything for a week."""

    async def open(self, *, device: str, state: str, broker: int, links: list[list[Any]]) -> int:
        """Start; return the port."""
        kept = (Filter("t/#", 1, keep_s=WEEK_S),)
        bridge = BridgeAt("hub", "home", BrokerAddress("127.0.0.1", broker), (), kept)
        neighbours = [Neighbour(name, "127.0.0.1", port) for name, port in links]
        self.node = Node(
            device, Store(Path(state)), port=0, neighbours=neighbours, bridges=[bridge]
        )
        await self.node.start()
        return self.node.port

    async def publish(self, *, first: int, count: int) -> None:
        """Publish readings of 100 bytes, which begin with their numbers."""
        for number in range(first, first + count):
            topic, payload = f"t/{self.node.device}/{number % TOPICS}", b"%-100d" % number
            if number % AT_ONCE:
                self.node.publish_nowait(topic, payload, qos=1)
            else:
                await self.node.publish(topic, payload, qos=1)

    async def skip(self, *, seconds: int) -> None:
        """Advance the clocks of this process. Its link then times out, and is re-established."""

        def later(read: Callable[..., int]) -> Callable[..., int]:
            return lambda *which: read(*which) + seconds * 10**9

        for name in ("time_ns", "monotonic_ns", "clock_gettime_ns"):
            setattr(time, name, later(getattr(time, name)))

    async def lost(self) -> int:
        """Return the number of messages that the gateway reports as lost."""
        return sum(each.messages for each in self.node.statistics().broker.log.lost)

    async def holds(self, *, count: int) -> None:
        """Wait until `count` messages are queued for the broker."""
        await until(lambda: self.node.statistics().bridges[0].waiting >= count)

    async def is_active(self) -> bool:
        """Return whether this gateway is the active one."""
        return self.node.statistics().bridges[0].state == "active"


class _Subscriber:
    """Records which readings have reached the broker."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self._parser = packets.PacketParser()
        self._last: dict[str, int] = {}
        """The highest number on each topic."""
        self.seen: set[tuple[str, int]] = set()
        self.repeated = self.out_of_order = 0

    async def receive(self, count: int) -> None:
        """Receive until `count` distinct readings have arrived, or none arrives for SILENCE_S."""
        with suppress(TimeoutError):
            while len(self.seen) < count:
                self._parser.feed(await asyncio.wait_for(self._reader.read(1 << 16), SILENCE_S))
                for kind, flags, body in self._parser.packets():
                    if kind == packets.PUBLISH:
                        topic, payload, *_ = packets.parse_publish(flags, body)
                        self._note(topic, int(payload))

    def _note(self, topic: str, number: int) -> None:
        if (topic, number) in self.seen:
            self.repeated += 1
            return
        self.seen.add((topic, number))
        self.out_of_order += number < self._last.get(topic, 0)
        self._last[topic] = max(number, self._last.get(topic, 0))


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:  # noqa: ARG001 - it has one part
    """Measure what is missing, repeated and out of order, and how fast the broker catches up."""
    result, count, port = BenchResult("outage"), 20_000 if quick else 1_000_000, free_port()
    async with Processes() as processes:
        note_position("part", 1, 3, "outage")
        gateways = await _gateways_with_a_backlog(processes, port, count)
        for gateway in gateways:  # suspend them until the subscriber is connected
            os.kill(gateway.pid, signal.SIGSTOP)
        if isinstance(problem := await start_mosquitto(processes, port), str):
            raise BenchFailed(problem)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(packets.encode_connect("database", 0))
        writer.write(packets.encode_subscribe(1, [("t/#", 0)]))
        await reader.readexactly(9)  # CONNACK and SUBACK
        for gateway in gateways:
            os.kill(gateway.pid, signal.SIGCONT)
        note_position("part", 2, 3, "first gateway")
        subscriber = _Subscriber(reader)
        await subscriber.receive(1)
        began_s = time.monotonic()
        await subscriber.receive(count // 2)
        result.ratios["sent_per_s"] = len(subscriber.seen) / (time.monotonic() - began_s)
        active = gateways[not await gateways[0].ask("is_active")]
        if (lost := await active.ask("lost")) != 2 * TOO_OLD:
            result.problems.append(f"{lost} of {2 * TOO_OLD} old readings are named as lost")
        note_position("part", 3, 3, "second gateway")
        os.kill(active.pid, signal.SIGKILL)
        await subscriber.receive(count)
        writer.close()
    if any(number < 0 for _, number in subscriber.seen):
        result.problems.append("readings have arrived that are older than a week")
    result.ratios["missing"] = count - len(subscriber.seen)
    result.ratios["repeated"] = subscriber.repeated
    result.ratios["out_of_order"] = subscriber.out_of_order
    return result


async def _gateways_with_a_backlog(
    processes: Processes, port: int, count: int
) -> list[RoleProcess]:
    gateways: list[RoleProcess] = []
    for name in "ab":
        gateways.append(
            await processes.start_role(
                name,
                "bench.benchmarks.outage:Gateway",
                device=name,
                state=str(processes.directory("state")),
                broker=port,
                links=[[each.name, each.opened] for each in gateways],
            )
        )

    async def ask_all(method: str, **arguments: int) -> None:
        await asyncio.gather(*(each.ask(method, **arguments) for each in gateways))

    await ask_all("linked", links=1)
    await ask_all("publish", first=-TOO_OLD, count=TOO_OLD)
    await ask_all("holds", count=2 * TOO_OLD)
    await ask_all("skip", seconds=2 * HOUR_S)
    part = count // 2 // JUMPS
    for start in range(0, count // 2, part):
        for first in range(start, start + part, STEP):
            await ask_all("publish", first=first, count=min(STEP, start + part - first))
        await ask_all("holds", count=2 * (TOO_OLD + start + part))
        await ask_all("skip", seconds=(WEEK_S - HOUR_S) // JUMPS)
    return gateways
