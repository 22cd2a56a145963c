"""`moving`: measures session migration, in which subscribers resume at other devices after theirs has ended.

Three devices are linked; the second publishes 1,000 messages of 100 bytes a second at QoS 2. Clients connect from
127.0.0.2, so they count as being on another machine.

- `kill`, `stop`: the first device has four subscribers, at QoS 1 and 2. When it ends, one subscriber of each QoS
  connects to each other device: to the replica holder, and to a device without replicas. The time runs from CONNECT
  until a subscriber has everything that was published before. The figures are those of the worst subscriber.
- `cost`: the cost of replication for one subscriber that keeps up, relative to a subscriber on the device's own
  machine, whose session has no replica. Traffic and journal bytes are summed over all devices. Messages are published
  in groups of ten.
"""

from __future__ import annotations

import asyncio
import os
import signal
import statistics
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bench.common.node_role import NodeRole
from bench.common.processes import BenchFailed, Processes, RoleProcess
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.common.waiting import until
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import REFUSED_UNAVAILABLE
from flockmq_broker.storage.store.state_store import JOURNAL

__all__ = ["Device", "run"]

RATE: Final = 1_000
GROUP: Final = 10
HERE: Final = "127.0.0.1"
ELSEWHERE: Final = "127.0.0.2"
SILENCE_S: Final = 30.0
"""After this long without a message, the remaining messages count as missing."""
SETTLE_S: Final = 1.5
"""Time until newly linked devices have finished their initial exchange."""


class Device(NodeRole):
    """A device that can publish."""

    async def open(self, *, device: str, state: str, links: list[list[Any]]) -> int:
        """Start; return the port."""
        self._state = Path(state)
        return await self.start_node(device, state, links)

    async def publish(self, *, count: int, in_groups: bool = False) -> None:
        """Publish messages with their number and time, at RATE. `in_groups` gives the same bundles in each run."""
        began_s = time.monotonic()
        for number in range(count):
            if not in_groups:
                await asyncio.sleep(began_s + number / RATE - time.monotonic())
            elif not number % GROUP:
                await asyncio.sleep(GROUP / RATE)
            payload = (b"%d %f " % (number, time.monotonic()) + os.urandom(100))[:100]
            self.node.publish_nowait("t", payload, qos=2)

    async def spent(self) -> list[float]:
        """Return the bytes sent to neighbours, those in the journal, and the CPU time."""
        sent = sum(peer.bytes_out for peer in self.node.statistics().mesh.peers)
        journals = self._state.glob(f"{JOURNAL}*")
        written = sum(len(path.read_bytes().rstrip(b"\0")) for path in journals)
        return [sent, written, time.process_time()]

    async def copied(self, *, count: int) -> None:
        """Wait until `count` sessions have a replica."""
        await until(lambda: self.node.statistics().broker.log.movable.copied >= count)

    async def stop(self) -> None:
        """Stop gracefully."""
        await self.node.stop()


class _Subscriber:
    """A client with a persistent session. It ignores a repeated QoS 2 message until the packet id is released."""

    def __init__(self, name: str, qos: int, address: str = ELSEWHERE) -> None:
        self._name, self._qos, self._address = name, qos, address
        self._unreleased: set[int] = set()
        self.times_s: dict[int, tuple[float, float]] = {}
        """By message number: the times of its publish and of its first arrival."""
        self.repeated = 0
        self.connected_s = 0.0

    async def connect(self, port: int) -> bool:
        """Connect, and return whether the session is present. If it is not, subscribe."""
        self.connected_s = time.monotonic()
        while True:
            self._reader, self._writer = await asyncio.open_connection(
                HERE, port, local_addr=(self._address, 0)
            )
            self._writer.write(packets.encode_connect(self._name, 0, clean_session=False))
            *_, is_present, code = await self._reader.readexactly(4)
            if code != REFUSED_UNAVAILABLE or time.monotonic() - self.connected_s > SILENCE_S:
                break
            self.close()
            await asyncio.sleep(1)
        if code:
            raise BenchFailed(f"{self._name} is refused with {code}")
        if not is_present:
            self._writer.write(packets.encode_subscribe(1, [("t", self._qos)]))
            await self._reader.readexactly(5)
        return bool(is_present)

    async def receive(self, count: int) -> None:
        """Receive until `count` distinct messages have arrived, SILENCE_S passes, or the connection ends."""
        parser = packets.PacketParser()
        with suppress(TimeoutError, ConnectionError):
            while len(self.times_s) < count:
                async with asyncio.timeout(SILENCE_S):
                    data = await self._reader.read(1 << 16)
                if not data:
                    break
                self._writer.write(b"".join(self._answer(*each) for each in parser.packets(data)))

    def close(self) -> None:
        """Close the connection."""
        self._writer.close()

    @property
    def caught_up_s(self) -> float:
        """The time from the last CONNECT until all earlier messages had arrived."""
        before = (came for made, came in self.times_s.values() if made <= self.connected_s)
        return max(before, default=self.connected_s) - self.connected_s

    def _answer(self, kind: int, flags: int, body: bytes) -> bytes:
        if kind == packets.PUBREL:
            self._unreleased.discard(packet_id := packets.parse_packet_id(body))
            return packets.encode_ack(packets.PUBCOMP, packet_id)
        _, payload, packet_id = packets.parse_publish(flags, body)
        if packet_id not in self._unreleased:
            number, made_s = payload.split(b" ")[:2]
            self.repeated += int(number) in self.times_s
            self.times_s.setdefault(int(number), (float(made_s), time.monotonic()))
        if self._qos == 1:
            return packets.encode_ack(packets.PUBACK, packet_id)
        self._unreleased.add(packet_id)
        return packets.encode_ack(packets.PUBREC, packet_id)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all parts, or those in `only`: kill, stop, cost."""
    result, parts, count = BenchResult("moving"), only or ["kill", "stop", "cost"], RATE * 8
    count //= 4 if quick else 1
    for part in in_parts(each for each in ("kill", "stop", "cost") if each in parts):
        await (_compare_cost(result, count) if part == "cost" else _move(result, part, count))
    return result


async def _compare_cost(result: BenchResult, count: int) -> None:
    here, elsewhere = await _cost(HERE, count), await _cost(ELSEWHERE, count)
    result.add("session of this machine", **here)
    result.add("session with a copy", **elsewhere)
    for name in ("traffic", "written"):
        result.ratios[f"{name}_vs_no_copy"] = elsewhere[f"{name}_bytes"] / here[f"{name}_bytes"]


async def _start(processes: Processes) -> list[RoleProcess]:
    devices: list[RoleProcess] = []
    for name in "abc":
        links = [[each.name, each.opened] for each in devices]
        state = str(processes.directory(name))
        role = "bench.benchmarks.moving:Device"
        devices.append(
            await processes.start_role(name, role, device=name, state=state, links=links)
        )
    for device in devices:
        await device.ask("linked", links=2)
    return devices


async def _move(result: BenchResult, how: str, count: int) -> None:
    async def follow(subscriber: _Subscriber, then: RoleProcess) -> None:
        await subscriber.receive(count)
        subscriber.close()
        if not await subscriber.connect(then.opened):
            result.problems.append(f"after a {how}, a session is not present on {then.name}")
        await subscriber.receive(count)
        subscriber.close()

    async with Processes() as processes:
        first, *others = await _start(processes)
        ways = [(_Subscriber(f"{o.name}{qos}", qos), o) for qos in (1, 2) for o in others]
        for subscriber, _ in ways:
            await subscriber.connect(first.opened)
        await first.ask("copied", count=len(ways))
        running = asyncio.gather(
            others[0].ask("publish", count=count), *(follow(*way) for way in ways)
        )
        await asyncio.sleep(count / RATE / 2)
        if how == "kill":
            os.kill(first.pid, signal.SIGKILL)
        else:
            await first.ask("stop")
        await running
    missing = max(count - len(subscriber.times_s) for subscriber, _ in ways)
    result.ratios[f"{how}_caught_up_s"] = max(subscriber.caught_up_s for subscriber, _ in ways)
    result.ratios[f"{how}_missing"] = missing
    result.ratios[f"{how}_repeated"] = max(subscriber.repeated for subscriber, _ in ways)
    if missing:
        result.problems.append(f"{missing} messages are missing after a {how}")


async def _cost(address: str, count: int) -> dict[str, float]:
    """Return the cost of one message, summed over all devices."""

    async def spent() -> list[float]:
        return [sum(each) for each in zip(*[await d.ask("spent") for d in devices], strict=True)]

    async with Processes() as processes:
        devices = await _start(processes)
        subscriber = _Subscriber("subscriber", 1, address)
        await subscriber.connect(devices[0].opened)
        await asyncio.sleep(SETTLE_S)
        before = await spent()
        await asyncio.gather(
            devices[1].ask("publish", count=count, in_groups=True), subscriber.receive(count)
        )
        after = await spent()
        subscriber.close()
    traffic, written, cpu_s = ((a - b) / count for a, b in zip(after, before, strict=True))
    latency_s = statistics.median(came - made for made, came in subscriber.times_s.values())
    return {
        "traffic_bytes": traffic,
        "written_bytes": written,
        "cpu_us": cpu_s * 1e6,
        "p50_ms": latency_s * 1e3,
    }
