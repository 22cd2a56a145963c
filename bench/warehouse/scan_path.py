"""Counts the bytecodes between a scan and its command, in the scene of `bench loop` on virtual time.

A camera scans, a relay passes the report on, and a robot decides. Each device counts from the arrival of the scan or
the report until it writes the report or the command. What it does afterwards delays no command, and does not count.
The scan's obstacle events arrive together with the report. The worker and libraries are not counted.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from bench.common.processes import BenchFailed
from bench.loop.scene import ACCELERATIONS, COLUMNS, IN_VIEW, NEAREST, model_file
from bench.warehouse.bytecodes import BytecodeCounter
from bench.warehouse.clock import HallLoop
from bench.warehouse.hall import ROBOT
from bench.warehouse.motor import Motor
from bench.warehouse.stand_ins import Topics
from flockmq import Device, Observation, Sighting
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq.models.publishing.node_access import NodeAccess
from flockmq.testing import until
from flockmq.testing.network import Network, _End
from flockmq_agent.contract.catch_up import CAUGHT_UP
from flockmq_agent.fleet.settings.publishing import publish_go_unless_stopped
from flockmq_agent.models.manifest import RolloutPolicy, encode_manifest, manifest_from_draft
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, write_envelope
from flockmq_broker.server.clients.connection import Connection

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

DEVICES: Final = "camera", "relay", ROBOT
SETTLING_SCANS: Final = 12
COUNTED_SCANS: Final = 5
PERIOD_S: Final = 0.103
"""No timer of a device keeps in step with these scans."""
REPORT_BYTES: Final = 1_000
"""Only a frame with a report is longer."""


def count_path(folder: str, *, has_model: bool) -> dict[str, int]:
    """Return the bytecodes of each device's median scan. Raises BenchFailed."""
    loop = HallLoop(timed=False)
    with loop.installed(), asyncio.Runner(loop_factory=lambda: loop) as runner:
        counters = runner.run(_count(Path(folder), has_model=has_model))
    if len(counters) != len(DEVICES) * COUNTED_SCANS:
        raise BenchFailed("a scan has not passed each device exactly once")
    totals = [counter.by_cause().total() for counter in counters]
    return {
        f"{role}_bytecodes": sorted(totals[at :: len(DEVICES)])[COUNTED_SCANS // 2]
        for at, role in enumerate(("camera", "relay", "robot"))
    }


class _Camera:
    ttl_ms = 10_000

    def __init__(self) -> None:
        self._scans: asyncio.Queue[Observation] = asyncio.Queue()

    async def observations(self) -> AsyncIterator[Observation]:
        while True:
            yield await self._scans.get()

    def scan(self, number: int) -> float:
        """See distant people walk, and a newcomer who is nearer than all before. Return the newcomer's distance."""
        distance_m, angle = 6 - number / 10, 2.4 * number
        x_m, y_m = distance_m * math.cos(angle), distance_m * math.sin(angle)
        sightings = [
            Sighting(f"p-{each}", "person", "", 5.0, 12 + number / 10, 3.0 * each, frame="map")
            for each in range(IN_VIEW)
        ]
        sightings.append(Sighting(f"n-{number}", "newcomer", "", 5.0, x_m, y_m, frame="map"))
        self._scans.put_nowait(Observation(time.monotonic_ns(), None, tuple(sightings)))
        return distance_m


class _Stages:
    """Starts a counter when a report arrives, and stops it when a report or a command is written."""

    def __init__(self) -> None:
        self.counters: list[BytecodeCounter] = []
        self._running = contextlib.ExitStack()

    def start(self) -> None:
        self.counters.append(BytecodeCounter())
        self._running.enter_context(self.counters[-1])

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        def before(owner: type, name: str, action: Callable[[], None], bytes_min: int = 0) -> Any:
            method = getattr(owner, name)

            def watched(it: object, packets: list[bytes]) -> None:
                if len(packets[0]) > bytes_min:
                    action()
                method(it, packets)

            return patch.object(owner, name, watched)

        with (
            self._running,
            before(_End, "receive", self.start, REPORT_BYTES),
            before(_End, "send", self._running.close, REPORT_BYTES),
            before(Connection, "write_packets", self._running.close),
        ):
            yield


async def _count(folder: Path, *, has_model: bool) -> list[BytecodeCounter]:
    loop, camera, stages = asyncio.get_running_loop(), _Camera(), _Stages()
    async with contextlib.AsyncExitStack() as stack:
        robot = await _start_devices(stack, folder, camera, has_model=has_model)
        transport, motor = await loop.create_connection(Motor, "127.0.0.1", robot.port)
        stack.callback(transport.close)
        await asyncio.sleep(1.03 - time.monotonic() % 1)  # between two ticks
        for number in range(SETTLING_SCANS):
            camera.scan(number)
            await asyncio.sleep(PERIOD_S)
        with stages.watching():
            for number in range(SETTLING_SCANS, SETTLING_SCANS + COUNTED_SCANS):
                motor.commands.clear()
                distance_m = camera.scan(number)
                stages.start()
                await asyncio.sleep(PERIOD_S)
                values = [round(value, 1) for _, value in motor.commands]
                if values != [round(distance_m, 1)]:
                    raise BenchFailed(
                        f"a scan at {distance_m:.1f} m has caused the commands {values}"
                    )
    return stages.counters


async def _start_devices(
    stack: contextlib.AsyncExitStack, folder: Path, camera: _Camera, *, has_model: bool
) -> Device:
    """Start and link the devices. Return the robot, whose command is the distance of the nearest object."""
    command: dict[str, Any] = {
        "topic": Topics.of(ROBOT).command,
        "min": 0,
        "max": 100,
        "fallback": 0,
    }
    robot: dict[str, Any] = {"floor": {"pose": [0, 0, 0]}, "command": [command]}
    if has_model:
        manifest, inputs = _pack(folder), {"near": {"nearest": NEAREST, "of": COLUMNS}}
        robot["model"] = {
            "name": "speed",
            "inputs": inputs,
            "directory": str(folder),
            "unsigned": True,
        }
    else:
        command |= {"input": {"nearest": ["newcomer"]}, "curve": [[0, 0], [10, 10]], "safe": "low"}
    tables: list[dict[str, Any]] = [{"floor": {"accelerations_mps2": ACCELERATIONS}}, {}, robot]
    network = Network()
    for name, own, sensor in zip(DEVICES, tables, (camera, None, None), strict=True):
        config = {"device": name, "state": str(folder / name), "broker": {"port": 0}} | own
        device = await stack.enter_async_context(Device(config, sensor=sensor))
        network.nodes[name] = device.node
    network.connect(pairwise(DEVICES))
    # Once a program has read `device.world`, the robot applies every obstacle event before it decides.
    world, current_values = device._world, device._current_values  # noqa: SLF001 - see above
    await until(lambda: world.catch_up == CAUGHT_UP, "the fleet's state")
    await publish_go_unless_stopped(NodeAccess(device.node, None, current_values))
    if has_model:
        await device.publish_model(manifest)
        await until(lambda: device.report()["models"].get("speed", {}).get("version"), "the model")
    return device


def _pack(folder: Path) -> bytes:
    policy = RolloutPolicy(latency_factor_max=100.0)
    described = VersionDescription("speed", "1", "a test", policy, 0.0, 1.0, 1, None)
    draft, files = pack(described, [("speed.tflite", model_file())])
    write_package(folder / "speed-1", draft, files)
    now_ms = wall_ms()
    manifest = manifest_from_draft(
        draft, site="home", counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
    )
    return write_envelope(encode_manifest(manifest))
