"""`names`: measures what 100,000 short-lived names of each kind of state cost one device.

Each kind has a process of its own, in which a device with a rule on that kind runs on virtual time. Five names begin,
and end a quarter of a second later, so that 100,000 take nearly three hours. The last name must raise and end the
rule's alert, and the status must have no problem afterwards.

The CPU time per name is that of the first and the last tenth. Memory and the state folder are given as their growth
since the start, after half of the names and after all.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.memory import own_mb
from bench.common.result import BenchResult
from flockmq import Device, testing

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["run"]

NAMES: Final = 100_000
AT_ONCE: Final = 5
STEP_S: Final = 0.25
SETTLE_S: Final = 12.0
"""Longer than a rule waits after its start, and between two alerts."""


class _Kind(NamedTuple):
    topic: str
    begin: tuple[str, str]
    """Verb and payload."""
    end: tuple[str, str] | None
    """None if the name expires."""
    when: str


_ROCK: Final = '{"kind": "rock", "x": 1, "y": 0, "ttl_s": %d}'
_KINDS: Final = {
    "sets": _Kind("set", ("add", "gauze"), ("remove", "gauze"), "set/Last/size"),
    "counters": _Kind("count", ("add", "2"), ("add", "-2"), "count/+"),
    "records": _Kind("table/t", ("put", '{"kg": 2}'), ("remove", ""), "max(table/t/+/kg)"),
    "expiring records": _Kind("table/t", ("put", '{"kg": 2, "ttl_s": 1}'), None, "max(table/t/+/kg)"),
    "obstacles": _Kind("obstacle", ("report", _ROCK % 60), ("remove", ""), "floor/map/nearest.present"),
    "expiring obstacles": _Kind("obstacle", ("report", _ROCK % 1), None, "floor/map/nearest.present"),
    "agents": _Kind("agent", ("heartbeat", ""), ("goodbye", ""), "alive/agents/size"),
}  # fmt: skip


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each kind, or those in `only`."""
    result = BenchResult("names")
    for kind in only or _KINDS:
        arguments = "-m", __name__, kind, str(100 if quick else NAMES)
        process = await asyncio.create_subprocess_exec(
            sys.executable, *arguments, stdout=asyncio.subprocess.PIPE
        )
        try:
            output, _ = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        figures, problems = (
            ({}, ["the device has failed"]) if process.returncode else json.loads(output)
        )
        result.add(kind, **figures)
        result.problems += [f"{kind}: {each}" for each in problems]
    return result


async def _live(device: Device, kind: _Kind, names: Iterable[str]) -> None:
    """Let some names begin and end."""
    topics = [f"local/flockmq/{kind.topic}/{name}/" for name in names]
    for step in kind.begin, kind.end:
        if step is not None:
            for topic in topics:
                await device.publish(topic + step[0], step[1], qos=0)
        await asyncio.sleep(STEP_S)


async def _measure(kind: _Kind, names: int, state: Path) -> tuple[dict[str, float], list[str]]:
    condition = {"equals": True} if kind.topic == "obstacle" else {"above": 0}
    rule = {
        "name": "r",
        "when": kind.when,
        "publish": [{"topic": "horn", "on": "ON", "off": "OFF"}],
        **condition,
    }
    config = {
        "device": "a", "state": str(state), "broker": {"port": 0}, "store": {"durability": "process"},
        "floor": {"pose": [0, 0, 0]}, "rule": [rule],
    }  # fmt: skip
    cpu_s, memory_mb, disk_mb, horn = [], [], [], list[bytes]()

    def sample() -> None:
        cpu_s.append(sum(os.times()[:2]))
        memory_mb.append(own_mb(os.getpid()))
        disk_mb.append(sum(each.stat().st_size for each in state.rglob("*")) / 1e6)

    async with Device(config) as device:
        for first in range(0, names, AT_ONCE):
            if first % (names // 10) == 0:
                sample()
            await _live(device, kind, (f"Order {first + each}" for each in range(AT_ONCE)))
        sample()
        await asyncio.sleep(SETTLE_S)
        device.node.subscribe(
            lambda batch: horn.extend(each.payload for each in batch), prefixes=("horn",)
        )
        await _live(device, kind, ["Last"])
        await asyncio.sleep(SETTLE_S)
        problems = [each["what"] for each in device.report()["problems"]]
    if horn != [b"ON", b"OFF"]:
        problems.append(f"the rule has published {horn} for the last name")
    return {
        "first_cpu_us": (cpu_s[1] - cpu_s[0]) * 1e7 / names,
        "last_cpu_us": (cpu_s[10] - cpu_s[9]) * 1e7 / names,
        "half_memory_mb": memory_mb[5] - memory_mb[0],
        "memory_mb": memory_mb[10] - memory_mb[0],
        "half_disk_mb": disk_mb[5] - disk_mb[0],
        "disk_mb": disk_mb[10] - disk_mb[0],
    }, problems


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="flockmq-") as folder:
        count = int(sys.argv[2])
        measuring = _measure(_KINDS[sys.argv[1]], count, Path(folder))
        json.dump(testing.run(measuring, timeout=count + 60, seed=1), sys.stdout)
