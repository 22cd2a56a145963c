"""`loop`: measures the time from a sighting on one device to the command at a client of the device two hops away.

Three devices in a row have seven observers of 25 moving people (`bench/loop/scene.py`). The last one is a robot, whose
model takes the nearest objects and whose output is its speed. Beside flockmq run the programs that a user would write
by hand on zenoh and on three bridged Mosquittos, with the same tracker and the same model (`bench/loop/roles.py`).

The systems take turns, so that each meets the same machine. The first probes of a round are left out, while the
observers agree on their ids. A probe whose command never comes is a problem.

flockmq takes longer by what the hand-written programs leave out: checking and placing the sightings, a relay in Python,
the worker process that isolates the model's runtime, and the command's evidence and lease.

No single function has more than a few per cent. Each step follows a pause, and takes about twice as long as in a loop.
"""

from __future__ import annotations

import asyncio
from bisect import bisect
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.common.figures import median, percentile, ratio
from bench.common.processes import BenchFailed, Processes, free_port, run_flockmq
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.loop.roles import COMMAND_TOPIC
from bench.loop.scene import ACCELERATIONS, COLUMNS, NEAREST, STEP_M, model_file
from bench.systems.mosquitto import Mosquitto, start_brokers
from bench.systems.zenoh import Zenoh

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from bench.common.processes import RoleProcess

__all__ = ["run"]

ROLES: Final = "bench.loop.roles:"
ROUNDS: Final = 5
ROUND_S: Final = 12.0
SETTLING_PROBES: Final = 10
PAUSE_S: Final = 3.0
"""Longer than a track report lives, so that a round starts with an empty floor."""
MISSED_S: Final = 0.5


class _Row(NamedTuple):
    devices: list[RoleProcess]
    """From the probe's device to the robot."""
    motor: RoleProcess


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all systems that are installed, or those in `only`."""
    result, rounds, seconds = BenchResult("loop"), 1 if quick else ROUNDS, 3.0 if quick else ROUND_S
    starts: dict[str, Callable[[Processes], Awaitable[_Row]]] = {
        "flockmq": _start_flockmq,
        "zenoh": _start_zenoh,
        "mosquitto": _start_mosquitto,
    }
    missing = {each.name: each.missing() for each in (Zenoh(), Mosquitto())}
    async with Processes() as processes:
        rows = {}
        for name, start in starts.items():
            if reason := missing.get(name):
                result.add(name, p50_ms=reason)
            elif not only or name in only:
                rows[name] = await start(processes)
        await asyncio.sleep(PAUSE_S)
        latencies: dict[str, list[float | None]] = {name: [] for name in rows}
        for name in in_parts([*rows] * rounds):
            latencies[name] += await _round(rows[name], seconds)
    figures = {}
    for name, all_ms in latencies.items():
        came_ms = [each for each in all_ms if each is not None]
        if not came_ms:
            raise BenchFailed(f"{name} gave no command")
        figures[name] = {"p50_ms": median(came_ms), "p99_ms": percentile(came_ms, 99)}
        result.add(name, **figures[name], probes=len(all_ms))
        if missed := len(all_ms) - len(came_ms):
            result.problems.append(f"{name}: {missed} sightings caused no command")
    by_hand = [figures[name] for name in ("zenoh", "mosquitto") if name in figures]
    for figure in ("p50", "p99") if "flockmq" in figures and by_hand else ():
        fastest = min(each[f"{figure}_ms"] for each in by_hand)
        ours = figures["flockmq"][f"{figure}_ms"]
        result.ratios[f"{figure}_vs_hand_written"] = ratio(ours, fastest)
    return result


async def _round(row: _Row, seconds: float) -> list[float | None]:
    """Run one round, and return each probe's latency in milliseconds; None if it has caused no command."""
    before = len(await row.devices[0].ask("probes"))
    await asyncio.gather(*(each.ask("begin", seconds=seconds) for each in row.devices))
    await asyncio.sleep(seconds + PAUSE_S)
    probes = (await row.devices[0].ask("probes"))[before + SETTLING_PROBES :]
    commands = await row.motor.ask("commands")
    times = [at_ns for at_ns, _ in commands]
    latencies = []
    for at_ns, distance_m in probes:
        later = commands[bisect(times, at_ns) : bisect(times, at_ns + MISSED_S * 1e9)]
        # A newer probe's command also answers this one, since the newest input wins.
        answers = (came_ns for came_ns, value in later if 0 < value < distance_m + STEP_M / 2)
        latencies.append(next(((each - at_ns) / 1e6 for each in answers), None))
    return latencies


async def _start_flockmq(processes: Processes) -> _Row:
    folder = processes.directory("model")
    await _pack(folder)
    devices: list[RoleProcess] = []
    for name, neighbour in (("a", ""), ("b", "a"), ("c", "b")):
        config: dict[str, Any] = {
            "device": name,
            "state": str(processes.directory(name)),
            "broker": {"port": 0},
            "floor": {"accelerations_mps2": ACCELERATIONS},
        }
        if neighbour:
            config["neighbour"] = [
                {"name": neighbour, "host": "127.0.0.1", "port": devices[-1].opened}
            ]
        if name == "c":
            config["floor"]["pose"] = [0, 0, 0]
            inputs = {"near": {"nearest": NEAREST, "of": COLUMNS}}
            config["model"] = {
                "name": "speed",
                "inputs": inputs,
                "directory": str(folder),
                "unsigned": True,
            }
            config["command"] = [{"topic": COMMAND_TOPIC, "min": 0, "max": 100, "fallback": 0}]
        role = ROLES + "FlockmqDevice"
        devices.append(await processes.start_role(name, role, config=config))
    port = devices[-1].opened
    await run_flockmq(
        "model", "publish", str(folder / "speed-1"), "--port", str(port), "--wait-for", "1"
    )
    await run_flockmq("swarm", "go", "--port", str(port))
    return _Row(devices, await processes.start_role("motor", ROLES + "Motor", at={"port": port}))


async def _pack(folder: Path) -> None:
    (folder / "speed.tflite").write_bytes(model_file())
    about = "--name", "speed", "--version", "1", "--task", "the distance of the nearest object"
    await run_flockmq(
        "model", "pack", str(folder / "speed.tflite"), *about, "-o", str(folder / "speed-1")
    )


async def _start_zenoh(processes: Processes) -> _Row:
    ports = [free_port() for _ in range(3)]
    places = [
        {"listen": own, "connect": before}
        for own, before in zip(ports, (None, *ports), strict=False)
    ]
    return await _start_by_hand(processes, places, {"connect": ports[-1]})


async def _start_mosquitto(processes: Processes) -> _Row:
    places = [{"port": port} for port in await start_brokers(processes, "both 0")]
    return await _start_by_hand(processes, places, places[-1])


async def _start_by_hand(processes: Processes, places: list[Any], motor: object) -> _Row:
    devices = [
        await processes.start_role(
            name, ROLES + "HandWritten", device=name, at=at, decides=name == "c"
        )
        for name, at in zip("abc", places, strict=True)
    ]
    return _Row(devices, await processes.start_role("motor", ROLES + "Motor", at=motor))
