"""`clients`: compares the latency and throughput of flockmq and Mosquitto for MQTT clients, with default settings.

Each broker runs alone and three in a row, where Mosquitto uses its bridges. Clients are the same at both ends, and use
QoS 1 with payloads of 120 bytes:

- paho at 200 messages a second: the time until a message arrives, and until the publisher has its acknowledgement;
- paho at full speed, also over WebSocket with one broker. By default it leaves at most 20 messages unacknowledged; a
  separate figure allows 250;
- `mosquitto_pub` and `mosquitto_sub` at full speed.

Windows alternate, and figures are medians over them. Besides flockmq, only the bare broker (`bench/bare/broker.py`)
syncs its disk before it acknowledges. The bare broker gives a device's guarantees in a few lines of Python, and leaves
out permissions, sessions, limits and repairs. Its variants leave out more (`bench/bare/variants.py`), and `--only bare`
includes them. `sync_ms` is the duration of a sync on the same disk. One more configuration adds 20 ms to each sync, as
on an SD card. Lost, duplicated and reordered messages fail the run.

Why targets are missed: the bare broker misses some of them, too, and only just meets the others. That leaves little
time for the rest of a broker in Python.

- Latency of a row: a message passes 50 to 70 functions before a device forwards it, and 15 in a bare broker. After a
  pause of 5 ms their code and data are no longer in the CPU caches, so each takes 1.5 to 2 us.
- CPU time: a turn of one broker runs 3,000 bytecode instructions, and each message in it 1,450 more. Three quarters of
  the time go to the interpreter, and no function runs more than a ninth of the instructions.
- Acknowledgements: paho alone takes 0.3 ms, and the sync begins after the message was forwarded. On the slow disk most
  messages arrive during a sync, and wait for both that sync and the next. A sync that starts at once saves a sixth, but
  causes more turns, which costs throughput.
- Throughput: paho waits after 20 unacknowledged messages, and handles the acknowledgements of all 20 before it sends
  the next ones. Mosquitto has acknowledged the first ones by the time the last are sent. A device acknowledges them
  when they are synced, 1 ms later.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from bench.bare.variants import VARIANTS
from bench.brokers.default_brokers import BROKERS, SLOW_DISK, Ends
from bench.brokers.paho_clients import PAYLOAD_BYTES
from bench.brokers.slow_disk import SYNC_S
from bench.common.figures import median, percentile, ratio
from bench.common.processes import BenchFailed, Processes, program
from bench.common.result import BenchResult

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import RoleProcess
    from bench.common.result import Figure

__all__ = ["run"]

RATE: Final = 200.0
LENGTHS: Final = {"one": 1, "row": 3}
C_CLIENTS_S: Final = 60.0
SETTLE_S: Final = 0.3
"""Time for `mosquitto_sub` to subscribe."""
BARE_BROKERS: Final = [name for name, variant in VARIANTS.items() if variant.reads]
"""The variants that work as brokers: a broker must read each message to find its subscribers."""
_LATENCY_ONLY: Final = {SLOW_DISK, *(name for name, variant in VARIANTS.items() if variant.polls)}
_COMPARED: Final = {
    "one_p50": "one_p50_ms",
    "row_p50": "row_p50_ms",
    "one_paho": "one_paho_per_s",
    "one_c_clients": "one_c_clients_per_s",
    "one_websocket": "one_websocket_per_s",
    "row_paho": "row_paho_per_s",
    "row_paho_250": "row_paho_250_per_s",
    "row_c_clients": "row_c_clients_per_s",
}
"""Maps the name of each ratio to the figure that it compares."""


@dataclass(frozen=True, slots=True)
class ClientsPlan:
    """The number of windows, and of messages in each kind of window."""

    windows: int = 4
    paced: int = 300
    paho: int = 3_000
    c_clients: int = 10_000
    syncs: int = 200


QUICK: Final = ClientsPlan(windows=1, paced=20, paho=100, c_clients=100, syncs=5)


@dataclass(slots=True)
class _Measured:
    """One broker, alone or in a row, with its clients."""

    name: str
    length: str
    ends: Ends
    publisher: RoleProcess
    subscriber: RoleProcess
    others: dict[str, tuple[RoleProcess, RoleProcess]]
    """Further clients for full speed, by the name of their figure."""
    figures: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))

    def variants(self) -> list[_Measured]:
        """Return the systems that these processes represent: bare brokers run as each variant in turn."""
        if not self.ends.bare:
            return [self]
        return [replace(self, name=name, figures=defaultdict(list)) for name in BARE_BROKERS]

    async def paced(self, count: int) -> None:
        """Measure a window at RATE."""
        sent = await self.publisher.ask("publish", count=count, rate=RATE)
        arrived = await self.subscriber.ask("take", count=count)
        latencies = [(at - since) / 1e6 for (since, _), at in zip(sent, arrived, strict=True)]
        acknowledged = [(at - since) / 1e6 for since, at in sent]
        self.figures[f"{self.length}_p50_ms"].append(percentile(latencies, 50))
        self.figures[f"{self.length}_p99_ms"].append(percentile(latencies, 99))
        self.figures[f"{self.length}_acknowledged_p50_ms"].append(percentile(acknowledged, 50))

    async def paho_at_full_speed(self, count: int) -> None:
        """Measure a window of paho at full speed."""
        rate = await _full_speed(self.publisher, self.subscriber, count)
        self.figures[f"{self.length}_paho_per_s"].append(rate)

    async def c_clients_at_full_speed(self, count: int) -> None:
        """Measure a window of Mosquitto's own clients at full speed."""
        rate = await _c_clients(self.ends, count)
        self.figures[f"{self.length}_c_clients_per_s"].append(rate)


async def _full_speed(publisher: RoleProcess, subscriber: RoleProcess, count: int) -> float:
    sent = await publisher.ask("publish", count=count, rate=None)
    arrived = await subscriber.ask("take", count=count)
    taken_ns: int = arrived[-1] - sent[0][0]
    return count / taken_ns * 1e9


async def _c_clients(ends: Ends, count: int) -> float:
    pipe = asyncio.subprocess.PIPE
    common = ("-h", "127.0.0.1", "-q", "1", "-t", "bench/c")
    subscriber = await asyncio.create_subprocess_exec(
        "mosquitto_sub", *common, "-p", str(ends.far), "-C", str(count), stdout=pipe
    )
    await asyncio.sleep(SETTLE_S)
    lines = b"".join(str(n).zfill(PAYLOAD_BYTES).encode() + b"\n" for n in range(count))
    started_s = time.monotonic()
    publisher = await asyncio.create_subprocess_exec(
        "mosquitto_pub", *common, "-p", str(ends.near), "-l", stdin=pipe
    )
    try:
        async with asyncio.timeout(C_CLIENTS_S):
            _, (output, _) = await asyncio.gather(
                publisher.communicate(lines), subscriber.communicate()
            )
    except TimeoutError:
        for process in (publisher, subscriber):
            if process.returncode is None:
                process.kill()
        raise BenchFailed(f"mosquitto_sub did not get {count} messages") from None
    taken_s = time.monotonic() - started_s
    if output != lines:
        raise BenchFailed("mosquitto_sub got other messages, or in another order")
    return count / taken_s


def _sync_ms(folder: Path, count: int) -> float:
    """Return the median time in ms to sync a small record that was appended to a file."""
    taken_ms = []
    with (folder / "synced").open("wb", buffering=0) as file:
        for _ in range(count):
            file.write(bytes(2 * PAYLOAD_BYTES))
            started_s = time.perf_counter()
            os.fdatasync(file.fileno())
            taken_ms.append((time.perf_counter() - started_s) * 1e3)
            time.sleep(1 / RATE)
    return median(taken_ms)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all brokers, or those in `only`."""
    plan, result = QUICK if quick else ClientsPlan(), BenchResult("clients")
    if program("mosquitto") is None or program("mosquitto_pub") is None:
        raise BenchFailed("Debian's mosquitto and mosquitto-clients are missing")
    async with Processes() as processes:
        started = await asyncio.gather(
            *(
                _start(processes, name, length)
                for name in BROKERS
                if not only or name in only
                for length in LENGTHS
            ),
            return_exceptions=True,  # so that none is still starting when the others are ended
        )
        measured: list[_Measured] = []
        for each in started:
            if isinstance(each, BaseException):
                raise each
            measured += each.variants()
        result.add("disk", sync_ms=await asyncio.to_thread(_sync_ms, processes.path, plan.syncs))
        for window in range(plan.windows + 1):  # the first warms up
            for each in measured[:: -1 if window % 2 else 1]:
                for broker in each.ends.bare:
                    await broker.ask("choose", variant=each.name)
                await each.paced(plan.paced)
                if each.name in _LATENCY_ONLY:
                    continue
                await each.paho_at_full_speed(plan.paho)
                await each.c_clients_at_full_speed(plan.c_clients)
                for figure, clients in each.others.items():
                    each.figures[figure].append(await _full_speed(*clients, plan.paho))
    for each in measured:
        figures = {name: median(values[1:]) for name, values in each.figures.items()}
        result.add(each.name, **figures)
    _compare(result)
    return result


async def _start(processes: Processes, name: str, length: str) -> _Measured:
    """Start a broker, or a row of them, and paho clients."""
    others = {}
    ends = await BROKERS[name](processes, LENGTHS[length])
    near, far = ends.near, ends.far
    if length == "row":
        others["row_paho_250_per_s"] = await _clients(
            processes, name, near, far, unacknowledged_max=250
        )
    if length == "one" and name != SLOW_DISK:
        websockets = ends.near_websocket, ends.far_websocket
        others["one_websocket_per_s"] = await _clients(
            processes, name, *websockets, transport="websockets"
        )
    return _Measured(name, length, ends, *await _clients(processes, name, near, far), others)


async def _clients(
    processes: Processes, name: str, near: int, far: int, **settings: Any
) -> tuple[RoleProcess, RoleProcess]:
    module = "bench.brokers.paho_clients:"
    subscriber = await processes.start_role(
        f"subscriber of {name}", module + "PahoSubscriber", port=far, **settings
    )
    publisher = await processes.start_role(
        f"publisher of {name}", module + "PahoPublisher", port=near, **settings
    )
    return publisher, subscriber


def _compare(result: BenchResult) -> None:
    """Add each system's ratios to Mosquitto and to the disk. The result's own ratios are flockmq's."""

    def figure(system: str, name: str) -> float | None:
        value: Figure = result.systems.get(system, {}).get(name)
        return value if isinstance(value, float) else None

    for system in [name for name in result.systems if name not in {"disk", "mosquitto"}]:
        ratios = {
            f"{name}_vs_mosquitto": ratio(figure(system, own), figure("mosquitto", own))
            for name, own in _COMPARED.items()
        }
        if (sync_ms := figure("disk", "sync_ms")) is not None:
            sync_ms += SYNC_S * 1e3 if system == SLOW_DISK else 0
        ratios["acknowledged_vs_sync"] = ratio(figure(system, "one_acknowledged_p50_ms"), sync_ms)
        result.add(system, **{name: value for name, value in ratios.items() if value is not None})
        if system == "flockmq":
            result.ratios |= ratios
        elif system == SLOW_DISK:
            result.ratios |= {
                "one_p50_slow_disk_vs_mosquitto": ratios["one_p50_vs_mosquitto"],
                "row_p50_slow_disk_vs_mosquitto": ratios["row_p50_vs_mosquitto"],
                "acknowledged_vs_sync_slow_disk": ratios["acknowledged_vs_sync"],
            }
