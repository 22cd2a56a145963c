"""`steady`: measures what traffic analysis learns from an encrypted link, with and without constant-rate padding.

Two devices are linked by mutual TLS, through a proxy that records the time and length of each TLS record. One device
has a motion sensor, in front of which people come and go. `bench/common/watcher.py` then guesses for each second
whether somebody was there. A second pair of devices with `steady_kbit_s` runs at the same time.

The benchmark runs in real time: it takes 34 minutes, but little CPU time. By chance alone, the AUC varies by 0.03.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import Final

from bench.common.figures import percentile
from bench.common.processes import Processes, RoleProcess
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.common.tcp_proxy import TcpProxy
from bench.common.watcher import Watcher, guess
from bench.fleets.motion_sensor import visits
from flockmq_agent.apps.demo.fleet.identities import identity_of, make_fleet

__all__ = ["SteadyPlan", "run"]

KBIT_S: Final = 40
HEADS_BYTES: Final = 2 * 52
"""Bytes of the IP and TCP headers of each record and its acknowledgement."""
_CONFIG: Final = """\
device = "{device}"
site = "home"
state = "{state}"

[broker]
port = 0

[tls]
identity = "{identity}"
host = "127.0.0.1"
port = 0
"""
_STEADY: Final = "steady_kbit_s = {kbit_s}\n"
_SENSOR: Final = """
[[neighbour]]
name = "hall"
host = "127.0.0.1"
port = {port}

[sensor]
factory = "bench.fleets.motion_sensor:make"
options = {{ from_ns = {from_ns}, seed = 1, seconds = {seconds}, mean_s = {mean_s} }}
"""


@dataclass(frozen=True, slots=True)
class SteadyPlan:
    """How long to watch, and how long people stay and are away on average."""

    seconds: int = 2_000
    mean_s: float = 10.0
    settle_s: float = 5.0


QUICK: Final = SteadyPlan(seconds=10, mean_s=0.2, settle_s=0.5)


@dataclass(slots=True)
class WatchedPair:
    """Two linked devices, and the eavesdropper on their link."""

    hall: RoleProcess
    proxy: TcpProxy
    watcher: Watcher


async def run(
    *, quick: bool = False, only: list[str] | None = None, plan: SteadyPlan | None = None
) -> BenchResult:
    """Watch both pairs at the same time."""
    plan = plan or (QUICK if quick else SteadyPlan())
    result = BenchResult("steady")
    wanted = {"usual": "", "steady": _STEADY.format(kbit_s=KBIT_S)}
    wanted = {name: more for name, more in wanted.items() if only is None or name in only}
    async with Processes() as processes:
        from_ns = time.monotonic_ns()
        pairs = {
            name: await _start(processes, name, more, plan, from_ns)
            for name, more in wanted.items()
        }
        await asyncio.sleep(plan.settle_s)
        watched_ns, skipped_s = time.monotonic_ns(), (time.monotonic_ns() - from_ns) / 1e9
        for second in in_parts(range(1, plan.seconds + 1), "second"):
            await asyncio.sleep(watched_ns / 1e9 + second - time.monotonic())
        there = visits(1, plan.seconds + skipped_s + 1, plan.mean_s)
        truth = [
            any(comes_s <= at_s + skipped_s + 0.5 < goes_s for comes_s, goes_s in there)
            for at_s in range(plan.seconds)
        ]
        for name, pair in pairs.items():
            delays_ms = await pair.hall.ask("delays_ms")
            await pair.proxy.close()
            _judge(result, name, pair.watcher, watched_ns / 1e9, truth, delays_ms)
    found = result.systems
    if len(found) == len({"usual", "steady"}):
        usual, steady = found["usual"], found["steady"]
        result.ratios |= {
            "auc_usual": usual["auc"],
            "auc_steady": steady["auc"],
            "kbit_s": steady["kbit_s"],
            "delay_ms": float(steady["p50_ms"] or 0) - float(usual["p50_ms"] or 0),
        }
    return result


async def _start(
    processes: Processes, name: str, more: str, plan: SteadyPlan, from_ns: int
) -> WatchedPair:
    """Start a device, a proxy in front of it, and a device with the sensor."""
    fleet = processes.directory(name)
    make_fleet(fleet, "home", ["hall", "door"])
    roles = []
    watcher, port = Watcher(), 0
    proxy: TcpProxy | None = None
    for device in ("hall", "door"):
        directory = processes.directory(device)
        text = _CONFIG.format(
            device=device, state=directory / "state", identity=identity_of(fleet, device)
        )
        text += more
        if proxy is not None:
            text += _SENSOR.format(
                port=port, from_ns=from_ns, seconds=2 * plan.seconds, mean_s=plan.mean_s
            )
        config = directory / "device.toml"
        config.write_text(text)
        role = await processes.start_role(
            f"{name} {device}", "bench.fleets.sensing_device:SensingDevice", config=str(config)
        )
        roles.append(role)
        if proxy is None:
            proxy = TcpProxy(role.opened, watch=watcher.note)
            await proxy.start()
            port = proxy.port
    assert proxy is not None
    for role in roles:
        await role.ask("linked")
    return WatchedPair(roles[0], proxy, watcher)


def _judge(
    result: BenchResult,
    name: str,
    watcher: Watcher,
    from_s: float,
    truth: list[bool],
    delays_ms: list[float],
) -> None:
    """Add the figures of one pair."""
    records = [each for each in watcher.records if 0 <= each.at_s - from_s < len(truth)]
    if not records or not delays_ms:
        result.problems.append(f"{name}: nothing has passed")
        return
    sent_bytes = [
        sum(each.size_bytes + HEADS_BYTES for each in records if each.side == side)
        for side in (0, 1)
    ]
    result.add(
        name,
        auc=guess(records, from_s, truth),
        kbit_s=max(sent_bytes) * 8 / 1000 / len(truth),
        record_sizes=len({each.size_bytes for each in records}),
        p50_ms=percentile(delays_ms, 50),
        p99_ms=percentile(delays_ms, 99),
    )
