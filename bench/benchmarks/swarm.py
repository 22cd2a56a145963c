"""`swarm`: measures the time from an agent's obstacle to the result that the agent of the neighbouring device gets.

Both agents are aiomqtt clients of their own device's amqtt, on loopback. The first reports a rock at QoS 1. The second
device runs the model of `deploy/swarm`, fed by the settings of that folder, and its agent waits for a low speed. Beside
flockmq run two bridged Mosquittos and the program that a user would write by hand: a dictionary of obstacles, and the
same model in its own process (`bench/swarm/roles.py`). That program stores nothing, and merges nothing after a split.

The systems take turns, so that each meets the same machine. A rock whose result never comes is a problem.
"""

from __future__ import annotations

import sys
import tomllib
from typing import TYPE_CHECKING, Final

from bench.common.figures import median, percentile, ratio
from bench.common.processes import Processes, free_port, run_flockmq
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.swarm.roles import FOLDER, MODEL_FILE, SITE
from bench.systems.mosquitto import Mosquitto, start_brokers

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["run"]

ROLES: Final = "bench.swarm.roles:"
ROUNDS: Final = 5
ROCKS: Final = 100
"""Rocks in a round. The 99th percentile of all rounds then rests on five of them."""

_DEVICE: Final = """\
device = "{name}"
site = "{site}"
[broker]
port = {port}
[amqtt]
port = {amqtt_port}
"""
_NEIGHBOUR: Final = """\
[[neighbour]]
name = "a"
host = "127.0.0.1"
port = {port}
[floor]
pose = [0, 0, 0]
[model]
name = "drive"
unsigned = true
"""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure both systems, or those in `only`."""
    result = BenchResult("swarm")
    starts = {"flockmq": _start_flockmq, "mosquitto": _start_mosquitto}
    if reason := Mosquitto().missing():
        result.add("mosquitto", p50_ms=reason)
        del starts["mosquitto"]
    async with Processes() as processes:
        agents = {
            name: await starts[name](processes) for name in starts if name in (only or starts)
        }
        times_ms: dict[str, list[float | None]] = {name: [] for name in agents}
        for _ in in_parts(range(1 if quick else ROUNDS)):
            for name, role in agents.items():
                times_ms[name] += await role.ask("report_rocks", count=5 if quick else ROCKS)
    medians = {}
    for name, each in times_ms.items():
        arrived = [one for one in each if one is not None]
        if missed := len(each) - len(arrived):
            result.problems.append(f"{name}: {missed} of {len(each)} rocks gave no result")
        if arrived:
            medians[name], p99_ms = median(arrived), percentile(arrived, 99)
            result.add(name, p50_ms=medians[name], p99_ms=p99_ms, rocks=len(arrived))
            if name == "flockmq":
                result.ratios |= {"p50_ms": medians[name], "p99_ms": p99_ms}
    result.ratios["p50_vs_hand_written"] = ratio(medians.get("flockmq"), medians.get("mosquitto"))
    return result


async def _start_flockmq(processes: Processes) -> RoleProcess:
    """Start two linked devices, publish the model, and return their agents."""
    inputs = tomllib.loads((FOLDER / "rover.toml").read_text())["model"]["inputs"]
    (a_port, a_amqtt), (b_port, b_amqtt) = ((free_port(), free_port()) for _ in "ab")
    model = _NEIGHBOUR.format(port=a_port)
    model += "".join(f'inputs.{name} = "{path}"\n' for name, path in inputs.items())
    for name, port, amqtt_port, more in (("a", a_port, a_amqtt, ""), ("b", b_port, b_amqtt, model)):
        config = processes.directory(name) / "device.toml"
        text = _DEVICE.format(name=name, site=SITE, port=port, amqtt_port=amqtt_port)
        config.write_text(text + more)
        command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
        await processes.start_program(name, command, amqtt_port)
    package = str(processes.directory("model") / "package")
    names = "--name", "drive", "--version", "1", "--task", "speed"
    await run_flockmq("model", "pack", str(MODEL_FILE), *names, "--out", package)
    await run_flockmq("model", "publish", package, "--port", str(b_port))
    return await processes.start_role(
        "agents", f"{ROLES}Agents", prefix="local/flockmq", near_port=a_amqtt, far_port=b_amqtt
    )


async def _start_mosquitto(processes: Processes) -> RoleProcess:
    """Start two bridged brokers and the hand-written program, and return their agents."""
    near_port, far_port = await start_brokers(processes, "out 1", names="ab")
    await processes.start_role("by-hand", f"{ROLES}ByHand", port=far_port)
    return await processes.start_role(
        "agents", f"{ROLES}Agents", prefix=SITE, near_port=near_port, far_port=far_port
    )
