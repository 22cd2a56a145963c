"""The whole devices of the warehouse: their settings, their sensor, and the robot's model."""

from __future__ import annotations

import asyncio
import copy
import random
import time
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from bench.warehouse.hall import (
    COVARIANCE,
    FRAME,
    LIDAR_M,
    ROBOT,
    SCANS_PER_S,
    SENSOR_TTL_MS,
    Hall,
    is_robot,
)
from bench.warehouse.stand_ins import LEASE_MS, Topics
from flockmq import FloorScan, Observation, Sighting
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.interfaces.sensor import FloorDetection
from flockmq_agent.models.manifest import (
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS, ModelKey
from tools.tflite_builder import Builder

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

MODEL: Final = "speed"
# `--against` reaches this module through a symbolic link, beside which there is no manual.
RECOMMENDED: Final = tomllib.loads(
    (Path(__file__).resolve().parents[2] / "docs/guide/robot.toml").read_text()
)
RECOMMENDED_FALLBACK: Final = RECOMMENDED["command"][0]["fallback"]
INPUTS: Final = {
    "near": {
        "nearest": 4,
        "kinds": ["person"],
        "view_deg": 360,
        "of": ["distance", "x", "y", "vx", "vy"],
    },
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
            await asyncio.sleep((phase_s - time.monotonic() - 0.002) % (1 / SCANS_PER_S) + 0.002)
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


def node_config(name: str, fleet: Path, state: Path) -> dict[str, Any]:
    """Return the settings that whole devices and stand-ins share. `fleet` is the folder with the identities."""
    tls = {"identity": str(identity_of(fleet, name)), "host": "127.0.0.1", "port": 0}
    config = {"device": name, "state": str(state), "broker": {"port": 0}, "tls": tls}
    return config | {"topology": {"wireless": is_robot(name)}}


def agent_config(hall: Hall, name: str, models: Path | None = None) -> dict[str, Any]:
    """Return the other settings of a whole device. Without `models`, a robot's speed follows a curve."""
    floor: dict[str, Any] = {"zones": {name: hall.zones[name]} if name in hall.zones else {}}
    if hall.has_shelves:
        floor["solid"] = hall.shelves()
    if not is_robot(name):
        return {"floor": floor}
    topic = Topics.of(name).command
    if hall.has_shelves:
        return _recommended(floor, topic)
    command = {"topic": topic, "safe": "low", "age_max_ms": LEASE_MS}
    floor |= {"pose": "pose", "remember": ["pallet"], "observers": {"sensor": {"range_m": LIDAR_M}}}
    command |= {"min": 0, "max": 100, "fallback": 0, "watched": {"range_m": 3}}
    if models is None:
        command |= {"input": {"nearest": ["person"]}, "curve": [[1, 0], [6, 1.5]]}
        return {"floor": floor, "command": [command]}
    model = {"name": MODEL, "inputs": INPUTS, "directory": str(models)}
    return {"floor": floor, "command": [command], "model": model}


def _recommended(floor: dict[str, Any], topic: str) -> dict[str, Any]:
    """Return the robot's file of `docs/guide/robot.toml`."""
    tables = copy.deepcopy(RECOMMENDED)
    (lidar,) = tables["floor"]["observers"].values()
    floor |= tables["floor"] | {"observers": {"sensor": lidar}}
    command = tables["command"][0] | {"topic": topic}
    return {"floor": floor, "command": [command]}


def pack_model(models: Path, fleet: Path) -> bytes:
    """Pack a model whose output is its first input, the distance of the nearest person. Return its signed manifest."""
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
    described = VersionDescription(
        MODEL, "1", "a benchmark", RolloutPolicy(), 0.0, 1.0, 1, tolerance=None
    )
    draft, contents = pack(described, [("speed.tflite", graph.finish(inputs, [speed]))])
    write_package(models / f"{MODEL}-1", draft, contents)
    now_ms = wall_ms()
    manifest = manifest_from_draft(
        draft, site="home", counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
    )
    return ModelKey(identity_of(fleet, DESK), now_ms).sign(encode_manifest(manifest))
