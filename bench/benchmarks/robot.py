"""`robot`: measures the time from a sighting to the command of a robot with the recommended file, in a fleet with TLS.

`loop` leaves out what its hand-written peers lack. Here the robot has `docs/guide/robot.toml` as it is, with its pose,
its lidar, `safe` and `watched`, and all three devices have identities. `bench/loop/robot_roles.py` has the scene.

The clock starts with the scan in which a camera two hops away first sees a person. It stops when the robot's drive gets
a speed that is lower by at least half of what that person's distance asks for. No peer does the same, so compare these
times with the reference loop's.
"""

from __future__ import annotations

import asyncio
import time
import tomllib
from bisect import bisect
from typing import TYPE_CHECKING, Any, Final

from bench.common.checkouts import ROOT
from bench.common.figures import median, percentile
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.loop.robot_roles import ROUND_S, STEP_M
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["run"]

ROBOTS_FILE: Final = ROOT / "docs" / "guide" / "robot.toml"
SENSORS: Final = {"a": ["camera", "a-1", "a-2"], "b": ["b-1", "b-2"], "r1": ["pose", "lidar"]}
ROUNDS: Final = 6
SETTLE_S: Final = 5.0
"""For links, the keys of datagrams, and the robot's full speed."""
MISSED_S: Final = 0.2
"""The time until the next person comes."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the robot."""
    del only  # one system
    result, robot = BenchResult("robot"), tomllib.loads(ROBOTS_FILE.read_text())
    async with Processes() as processes:
        devices = await _start(processes, robot)
        at = {"port": devices[-1].opened[0]}
        motor = await processes.start_role(
            "motor", "bench.loop.roles:Motor", at=at, prefix="robots"
        )
        begins_ns = time.monotonic_ns() + round(SETTLE_S * 1e9)
        await asyncio.gather(*(each.ask("begin", at_ns=begins_ns) for each in devices))
        await asyncio.sleep(SETTLE_S - 1)
        for _ in in_parts(range(1 if quick else ROUNDS), "round"):
            await asyncio.sleep(ROUND_S)
        probes, commands = await devices[0].ask("probes"), await motor.ask("commands")
    (near_m, slow), (far_m, fast) = robot["command"][0]["curve"]
    step = STEP_M * (fast - slow) / (far_m - near_m)
    answered = [
        ms for at_ns in probes if (ms := _latency_ms(at_ns, commands, step / 2)) is not None
    ]
    if not answered:
        raise BenchFailed("the robot has never slowed down")
    result.ratios = {"p50_ms": median(answered), "p99_ms": percentile(answered, 99)}
    result.add("flockmq", **result.ratios, probes=len(probes))
    if missed := len(probes) - len(answered):
        result.problems.append(f"{missed} people did not slow the robot down in time")
    return result


def _latency_ms(at_ns: int, commands: list[tuple[int, float]], least: float) -> float | None:
    """Return how long after a sighting the speed has fallen by `least`; None if it has not."""
    times = [came_ns for came_ns, _ in commands]
    first = bisect(times, at_ns)
    later = commands[first : bisect(times, at_ns + MISSED_S * 1e9)] if first else []
    slower = (came_ns for came_ns, speed in later if speed <= commands[first - 1][1] - least)
    return next(((each - at_ns) / 1e6 for each in slower), None)


async def _start(processes: Processes, robot: dict[str, Any]) -> list[RoleProcess]:
    """Start the devices in a row, from the camera's to the robot."""
    fleet = processes.directory("fleet")
    make_fleet(fleet, "bench", SENSORS)
    devices: list[RoleProcess] = []
    neighbours: list[dict[str, Any]] = []
    for name, sensors in SENSORS.items():
        config = (robot if name == robot["device"] else {"device": name}) | {
            "state": str(processes.directory(name)),
            "broker": {"port": 0},
            "tls": {"identity": str(identity_of(fleet, name)), "host": "127.0.0.1", "port": 0},
            "neighbour": neighbours,
        }
        role = "bench.loop.robot_roles:RobotsDevice"
        devices.append(await processes.start_role(name, role, config=config, sensors=sensors))
        neighbours = [{"name": name, "host": "127.0.0.1", "port": devices[-1].opened[1]}]
    desk, port = str(identity_of(fleet, DESK)), str(devices[-1].opened[1])
    await run_flockmq("swarm", "go", "--host", "127.0.0.1", "--port", port, "--identity", desk)
    return devices
