"""The real devices of the warehouse: their settings, their sensor, the robot's model, and the measured process."""

# ruff: noqa: SLF001 - `known_datagram_keys` replaces a method

from __future__ import annotations

import asyncio
import random
import time
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

import numpy as np

from bench.common.processes import run_flockmq
from bench.common.role import BenchRole
from bench.warehouse.hall import COVARIANCE, FRAME, LIDAR_M, ROBOT, SENSOR_TTL_MS, Hall, is_robot
from bench.warehouse.player import secret_of
from bench.warehouse.stand_ins import LEASE_MS, Topics
from flockmq import Device, FloorScan, Observation, Sighting
from flockmq_agent.apps.demo.fleet.identities import identity_of
from flockmq_agent.core.interfaces.sensor import FloorDetection
from flockmq_broker.services.datagrams import client
from flockmq_broker.services.datagrams.keys import make_channel
from flockmq_broker.services.datagrams.sockets import DatagramSocket

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractContextManager
    from pathlib import Path

INPUTS: Final = {
    "near": {"nearest": 4, "kinds": ["person"], "of": ["distance", "x", "y", "vx", "vy"]},
    "around": {"grid": [32, 32], "cell_m": 0.25},
    "state": [f"floor/{FRAME}/zones.{ROBOT}.{each}" for each in ("person", "watched")],
}


class Eyes:
    """The sensor of a real device. It scans from the moment that `began_ns` is given."""

    ttl_ms = SENSOR_TTL_MS

    def __init__(self, hall: Hall, name: str) -> None:
        self._hall, self._name = hall, name
        self.began_ns: asyncio.Future[int] = asyncio.Future()
        self.scans = 0

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield a robot's pose and sightings without ids, or what a camera's detector and tracker would find."""
        began_ns, phase_s = await self.began_ns, random.Random(self._name).random()
        while True:
            await asyncio.sleep(
                (phase_s - time.monotonic() - 0.002) % (1 / self._hall.scans_per_s) + 0.002
            )
            now_ns = time.monotonic_ns()
            scan = self._hall.scan(self._name, (now_ns - began_ns) / 1e9)
            self.scans += 1
            if is_robot(self._name):
                seen = tuple(
                    Sighting("", kind, "", 5.0, x, y, frame=FRAME) for _, kind, x, y in scan.seen
                )
                yield Observation(now_ns, scan.pose_reading, seen, name="pose")
            else:
                seen = tuple(
                    Sighting(key, kind, "", 5.0, round(x, 2), round(y, 2))
                    for key, kind, x, y in scan.seen
                )
                found = tuple(
                    FloorDetection(kind, x, y, COVARIANCE, key) for key, kind, x, y in scan.seen
                )
                floor = FloorScan(scan.pose, scan.outline, kinds=("person",), detections=found)
                yield Observation(now_ns, None, seen, floor=floor)


def config_of(hall: Hall, name: str, models: Path | None = None) -> dict[str, Any]:
    """Return a device's settings. Without `models`, a robot's speed follows a curve, as virtual time needs."""
    floor: dict[str, Any] = {"zones": {name: hall.zones[name]} if name in hall.zones else {}}
    config: dict[str, Any] = {"device": name, "floor": floor}
    if is_robot(name):
        floor |= {
            "pose": "pose",
            "remember": ["pallet"],
            "observers": {"sensor": {"range_m": LIDAR_M}},
        }
        command: dict[str, Any] = {
            "topic": Topics.of(name).command,
            "min": 0,
            "max": 100,
            "fallback": 0,
            "safe": "low",
            "watched": {"range_m": 3},
            "age_max_ms": max(LEASE_MS, 3_000 // hall.scans_per_s),
        }
        config["command"] = [command]
        if models:
            config["model"] = {"name": "speed", "inputs": INPUTS, "directory": str(models)}
        else:
            command |= {"input": {"nearest": ["person"]}, "curve": [[1, 0], [6, 1.5]]}
    return config


def listeners_of(name: str, fleet: Path, state: Path) -> dict[str, Any]:
    """Return the settings with which stand-ins can link to a device."""
    tls = {"identity": str(identity_of(fleet, name)), "host": "127.0.0.1", "port": 0}
    return {"state": str(state), "broker": {"port": 0}, "tls": tls}


def known_datagram_keys(port: int) -> AbstractContextManager[object]:
    """Let the devices of this process open channels to the stand-ins' UDP port without asking for keys."""

    async def connect(feed: client._Feed) -> str:
        feed._close()
        channel = make_channel(feed._origin, secret_of(feed._origin), is_origin=False)
        channel.address = "127.0.0.1", port
        feed._socket = DatagramSocket("127.0.0.1", 0, feed._receive)
        feed._certificate = feed._trust.certificate
        feed._node.datagram_receiver.add(channel)
        return "the stand-in does not answer"

    return patch.object(client._Feed, "_connect", connect)


async def pack_model(folder: Path) -> None:
    """Pack a model whose output is its first input: the distance of the nearest person."""
    from ai_edge_litert import schema_py_generated as schema  # noqa: PLC0415 - not in the measured process

    from tools.tflite_builder import Builder  # noqa: PLC0415 - not in the measured process

    graph = Builder()
    inputs = [
        graph.tensor(name, (1, size), np.float32)
        for name, size in zip(INPUTS, (20, 1_024, 2), strict=True)
    ]
    weights = graph.tensor("weights", (1, 20), np.float32, data=np.eye(1, 20, dtype=np.float32))
    speed = graph.tensor("speed", (1, 1), np.float32)
    dense = schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()
    graph.operator(
        schema.BuiltinOperator.FULLY_CONNECTED, [inputs[0], weights, -1], [speed], options=dense
    )
    (file := folder / "speed.tflite").write_bytes(graph.finish(inputs, [speed]))
    about = "--name", "speed", "--version", "1", "--task", "the distance of the nearest person"
    await run_flockmq("model", "pack", str(file), *about, "-o", str(folder / "speed-1"))


class MeasuredDevice(BenchRole):
    """The one real device among stand-ins."""

    async def open(self, *, config: dict[str, Any], size: int, udp_port: int) -> tuple[int, int]:
        """Start, and return the ports for plain clients and for TLS."""
        known_datagram_keys(udp_port).__enter__()
        self._eyes = Eyes(Hall(size), config["device"])
        self._device = Device(config, sensor=self._eyes)
        await self._device.start()
        return self._device.port, self._device.node.link_port

    async def begin(self, at_ns: int) -> None:
        """Start to scan."""
        self._eyes.began_ns.set_result(at_ns)

    async def scans(self) -> int:
        """Return the number of scans so far."""
        return self._eyes.scans

    async def known(self) -> dict[str, int]:
        """Return how much of the hall the device knows. From then on it reads every report."""
        floor = self._device.world.floor(FRAME)
        return {"observers": len(floor.observers), "objects": len(floor.objects)}

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()
