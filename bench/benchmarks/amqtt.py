"""`amqtt`: what joining amqtt to a device costs, by CPU time in alternating short runs.

Throughput: one client publishes to another, through a device's amqtt and through stock amqtt. The figure is messages
per second of the broker process's CPU time, so the device's share counts. Idle: two linked pairs of devices run side by
side, one pair with an amqtt that has no clients. Ports: the same device carries lone messages at QoS 1 between two
clients, in turn at amqtt's port and at its own, and then has one silent client at each.

`--only connections` opens 50,000 connections one after another, each for one message, and measures the memory.

`--only hung` instead runs a robot for ten minutes, beside a subscriber that reads nothing of 2 MB a second and has no
keep-alive. It measures the device's memory, and the time from each scan to its command. That needs a quiet machine.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import aiomqtt

from bench.brokers.raw_client import PACED_READ_BYTES, RawClient
from bench.common.memory import memory_of
from bench.common.processes import Processes, free_port, run_flockmq
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from flockmq_broker.mqtt import packets

__all__ = ["run"]

_DEVICE: Final = 'device = "{name}"\n[broker]\nport = {port}\n'
_NEIGHBOUR: Final = '[[neighbour]]\nname = "a"\nhost = "127.0.0.1"\nport = {port}\n'
_YAML: Final = """\
listeners: {{default: {{bind: "127.0.0.1:{port}"}}}}
plugins: {{amqtt.plugins.authentication.AnonymousAuthPlugin: {{}}}}
"""
_ROBOT: Final = """\
[floor]
pose = [0, 0, 0]
[[command]]
topic = "speed"
input = { nearest = ["person"] }
curve = [[1, 0], [2.5, 1.5]]
fallback = 0.2
"""
_FALLBACK: Final = b"0.2"
_PERIOD_S: Final = 0.1
_MESSAGE_PERIOD_S: Final = 0.005
_PICTURE: Final = bytes(200_000)


class _Device(NamedTuple):
    pid: int
    port: int
    amqtt_port: int

    @property
    def ports(self) -> dict[str, int]:
        return {"amqtt's port": self.amqtt_port, "own port": self.port}


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the parts that `only` names: `throughput`, `idle`, `ports`, `connections` or `hung`."""
    result = BenchResult("amqtt")
    usual = {"throughput": _throughput, "idle": _idle, "ports": _ports}
    parts = usual | {"connections": _connections, "hung": _hung}
    for name in in_parts(each for each in parts if each in (only or usual)):
        async with Processes() as processes:
            await parts[name](processes, result, quick=quick)
    return result


async def _start(
    processes: Processes, name: str, tables: str = "", *, has_amqtt: bool = True
) -> _Device:
    folder, port, amqtt_port = processes.directory(name), free_port(), free_port()
    (folder / "amqtt.yaml").write_text(_YAML.format(port=amqtt_port))
    tables += '[amqtt]\nconfig_file = "amqtt.yaml"\n' * has_amqtt
    (config := folder / "device.toml").write_text(_DEVICE.format(name=name, port=port) + tables)
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
    return _Device(await processes.start_program(name, command, port), port, amqtt_port)


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process's threads. The ticks of /proc/PID/stat are too coarse for an idle device."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(each.read_text().split()[0]) for each in threads) / 1e9


async def _throughput(processes: Processes, result: BenchResult, *, quick: bool) -> None:
    count, rounds = (300, 1) if quick else (5_000, 5)
    device = await _start(processes, "a")
    stock = await processes.start_role("stock", "bench.brokers.brokers:AmqttBroker")
    brokers = {"embedded": (device.pid, device.amqtt_port), "stock": (stock.pid, stock.opened)}
    loads = {
        name: await processes.start_role("load", "bench.brokers.load:Load", port=port)
        for name, (_, port) in brokers.items()
    }
    for qos in (0, 1):
        rates: dict[str, list[float]] = {name: [] for name in brokers}
        for _ in range(rounds):
            for name, (pid, _) in brokers.items():
                before_s = _cpu_s(pid)
                found = await loads[name].ask("full_speed", qos=qos, count=count)
                rates[name].append(count / (_cpu_s(pid) - before_s))
                if found["problem"]:
                    result.problems.append(f"{name}, QoS {qos}: {found['problem']}")
        for name, each in rates.items():
            result.add(name, **{f"qos{qos}_per_cpu_s": median(each)})
        result.ratios[f"qos{qos}_vs_stock"] = median(rates["embedded"]) / median(rates["stock"])


async def _idle(processes: Processes, result: BenchResult, *, quick: bool) -> None:
    settle_s, seconds = (0.5, 1.0) if quick else (15.0, 60.0)
    pids = {}
    for name, has_amqtt in (("embedded", True), ("without", False)):
        first = await _start(processes, "a", has_amqtt=has_amqtt)
        neighbour = _NEIGHBOUR.format(port=first.port)
        pids[name] = first.pid, (await _start(processes, "b", neighbour, has_amqtt=has_amqtt)).pid
    await asyncio.sleep(settle_s)
    before_s = {name: sum(map(_cpu_s, pair)) for name, pair in pids.items()}
    await asyncio.sleep(seconds)
    used_s = {name: sum(map(_cpu_s, pair)) - before_s[name] for name, pair in pids.items()}
    for name, pair in pids.items():
        rss_mb = memory_of({pair[0]}).all_mb
        result.add(name, idle_core_percent=100 * used_s[name] / 2 / seconds, idle_rss_mb=rss_mb)
    result.ratios["idle_cpu_vs_without"] = used_s["embedded"] / used_s["without"]


async def _ports(processes: Processes, result: BenchResult, *, quick: bool) -> None:
    count, rounds, silent_s = (20, 1, 0.5) if quick else (200, 9, 10.0)
    device = await _start(processes, "a")
    cpu_us: dict[str, list[float]] = {name: [] for name in device.ports}
    delays_ms: dict[str, list[float]] = {name: [] for name in device.ports}
    for _ in range(rounds):
        for name, port in device.ports.items():
            used_s, delays_s = await asyncio.to_thread(_lone_messages, device.pid, port, count)
            cpu_us[name].append(1e6 * used_s / count)
            delays_ms[name] += [1000 * each for each in delays_s]
    for name, port in device.ports.items():
        with RawClient(port, "silent").raw:
            await asyncio.sleep(silent_s / 5)
            before = _wake_ups(device.pid)
            await asyncio.sleep(silent_s)
            wake_ups_s = (_wake_ups(device.pid) - before) / silent_s
        figures = {"message_cpu_us": median(cpu_us[name]), "p50_ms": median(delays_ms[name])}
        result.add(name, **figures, wake_ups_s=wake_ups_s)
    for ratio, values in ("cpu_vs_own_port", cpu_us), ("p50_vs_own_port", delays_ms):
        at_amqtt, at_own = map(median, values.values())
        result.ratios[ratio] = at_amqtt / at_own


def _lone_messages(pid: int, port: int, count: int) -> tuple[float, list[float]]:
    """Send messages at QoS 1, one at a time. Return the broker's CPU time, and the delay of each."""
    publisher, subscriber = RawClient(port, "publisher"), RawClient(port, "subscriber")
    subscriber.subscribe(["lone"], 1)
    message = packets.encode_publish("lone", bytes(100), 1, packet_id=1)
    delays_s, before_s = [], _cpu_s(pid)
    with publisher.raw, subscriber.raw:
        for _ in range(count):
            began_s = time.perf_counter()
            publisher.raw.sendall(message)
            packet_id = packets.split_publish(subscriber.exactly(len(message)))[2]
            delays_s.append(time.perf_counter() - began_s)
            subscriber.raw.sendall(packets.encode_ack(packets.PUBACK, packet_id))
            publisher.raw.recv(PACED_READ_BYTES)
            time.sleep(_MESSAGE_PERIOD_S)
        return _cpu_s(pid) - before_s, delays_s


def _wake_ups(pid: int) -> int:
    """Return how often a process's threads have gone to sleep."""
    texts = (each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(int(each.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for each in texts)


async def _connections(processes: Processes, result: BenchResult, *, quick: bool) -> None:
    fifth = 20 if quick else 10_000
    device = await _start(processes, "a")

    def visit() -> None:
        for _ in range(fifth):
            with RawClient(device.amqtt_port, "").raw as raw:
                raw.sendall(packets.encode_publish("reading", b"1") + packets.DISCONNECT_PACKET)
                raw.recv(1)  # the device closes first, so that this side runs out of no ports

    memory_mb, before_s = {"before_mb": memory_of({device.pid}).all_mb}, _cpu_s(device.pid)
    for number in range(1, 6):
        await asyncio.to_thread(visit)
        memory_mb[f"after_{number * fifth}_mb"] = memory_of({device.pid}).all_mb
    cpu_us = 1e6 * (_cpu_s(device.pid) - before_s) / (5 * fifth)
    result.add("connections", **memory_mb, connection_cpu_us=cpu_us)


async def _hung(processes: Processes, result: BenchResult, *, quick: bool) -> None:
    scans = round((2 if quick else 600) / _PERIOD_S)
    device = await _start(processes, "a", _ROBOT)
    await run_flockmq("swarm", "go", "--port", str(device.port))
    hung = RawClient(device.amqtt_port, "hung")
    hung.subscribe(["#"], 0)
    delays_ms, memory_mb, fallbacks = [], [], 0
    async with aiomqtt.Client("127.0.0.1", device.amqtt_port) as robot:
        await robot.subscribe("speed")
        await anext(robot.messages)  # the fallback before the first scan
        for number in range(scans):
            people = [{"kind": "person", "x": 0.5, "y": 0}]
            began_s = time.monotonic()
            await robot.publish("local/flockmq/scan/eye", json.dumps(people))
            while (await anext(robot.messages)).payload == _FALLBACK:
                fallbacks += number > 0
            delays_ms.append(1000 * (time.monotonic() - began_s))
            await robot.publish("picture", _PICTURE)
            if not number % (scans // 10):
                memory_mb.append(memory_of({device.pid}).all_mb)
            await asyncio.sleep(began_s + _PERIOD_S - time.monotonic())
    memory_mb.append(memory_of({device.pid}).all_mb)
    hung.raw.close()
    result.add(
        "hung subscriber",
        before_mb=memory_mb[0],
        after_a_tenth_mb=memory_mb[1],
        at_the_end_mb=memory_mb[-1],
        command_p50_ms=median(delays_ms),
        command_max_ms=max(delays_ms),
        fallbacks=fallbacks,
    )
