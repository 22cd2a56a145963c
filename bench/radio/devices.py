"""Camera and robot as flockmq devices with TLS, each with its MQTT clients.

The camera sees five people, who sway so that each scan is reported, and a marker that moves away at 1 m/s. A decision
takes an object's nearest possible place, which for the marker is where it was detected, without any prediction. The
robot's model passes that place on. So each command names its scan, even if the robot misjudges the scan's age.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from bench.common.processes import run_flockmq
from bench.loop.transports import MqttTransport
from bench.radio.namespaces import CAMERA_ADDRESS
from bench.radio.scores import AGE_MAX_S
from bench.radio.stations import FILE_BYTES, PERIOD_S, Camera, Robot
from flockmq import Device
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from tools.tflite_builder import Builder

__all__ = ["BACKLOG_MESSAGES", "FlockmqCamera", "FlockmqRobot", "prepare"]

BACKLOG_MESSAGES: Final = 300
BACKLOG_MESSAGE_BYTES: Final = 10_000
PEOPLE: Final = 5
FIRST_M: Final = 1.0
FALLBACK: Final = -1


async def prepare(folder: Path) -> None:
    """Create the identities, a small version 1 of the model, and a version 2 of FILE_BYTES."""
    make_fleet(folder, "radio", ("camera", "robot"))
    for version, size_bytes in (("1", 4), ("2", FILE_BYTES)):
        (folder / "speed.tflite").write_bytes(_model_file(size_bytes))
        about = "--name", "speed", "--version", version, "--task", "where the marker was seen"
        await run_flockmq(
            "model",
            "pack",
            str(folder / "speed.tflite"),
            *about,
            "-o",
            str(folder / f"speed-{version}"),
        )


def _model_file(size_bytes: int) -> bytes:
    """Return the model that gives the detected place, with unused random weights for its size."""
    graph, operators = Builder(), schema.BuiltinOperator
    near = graph.tensor("near", (1, 3), np.float32)
    x, vx, age, way, seen = (
        graph.tensor(name, (1, 1), np.float32) for name in ("x", "vx", "age", "way", "seen")
    )
    dense = schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()
    factors = np.diag([1.0, 0.0, 1.0])
    for column, output in enumerate((x, vx, age)):
        weights = graph.tensor(f"column-{column}", (1, 3), np.float32, data=factors[[column]])
        graph.operator(operators.FULLY_CONNECTED, [near, weights, -1], [output], options=dense)
    graph.operator(operators.MUL, [vx, age], [way])
    graph.operator(operators.SUB, [x, way], [seen])
    ballast = np.random.default_rng(0).normal(size=size_bytes // 4)
    graph.tensor("ballast", ballast.shape, np.float32, data=ballast)
    return graph.finish([near], [seen])


def _config(name: str, settings: dict[str, Any]) -> dict[str, Any]:
    return {
        "device": name,
        "state": settings["folder"],
        "tls": {"identity": str(identity_of(Path(settings["fleet"]), name))},
        "floor": {"accelerations_mps2": {"marker": 20}},  # so that the marker is not smoothed
    }


class FlockmqCamera(Camera):
    """A device with a detector, at which the operator publishes models."""

    async def publish_model(self, version: int) -> None:
        """Upload and publish a version."""
        desk = str(identity_of(self._fleet, DESK))
        await run_flockmq(
            "model", "publish", str(self._fleet / f"speed-{version}"), "--identity", desk
        )

    async def publish_backlog(self) -> None:
        """Publish 3 MB at QoS 1."""
        for _ in range(BACKLOG_MESSAGES):
            await self._device.publish("log/camera", os.urandom(BACKLOG_MESSAGE_BYTES), qos=1)

    async def close(self) -> None:
        """Stop."""
        self._detector.close()
        await self._device.stop()

    async def _connect(self, settings: dict[str, Any]) -> None:
        self._fleet = Path(settings["fleet"])
        self._device = Device(_config("camera", settings))
        await self._device.start()
        self._detector = MqttTransport(self._device.port, "nothing", lambda *_: None)

    def _send(self, number: int) -> None:
        people = [
            {"id": each, "kind": "person", "x": 3 * each + 0.3 * (number % 2), "y": 5}
            for each in range(PEOPLE)
        ]
        marker = {
            "id": "m",
            "kind": "marker",
            "x": FIRST_M + number * PERIOD_S,
            "y": 0,
            "error_m": 0.01,
        }
        self._detector.publish("local/flockmq/scan/eye", json.dumps([*people, marker]).encode())


class FlockmqRobot(Robot):
    """A device with a model, a motor, and a reader of the camera's log."""

    async def logged(self) -> int:
        """Return how many different messages of the backlog have arrived."""
        return len(self._log)

    async def close(self) -> None:
        """Stop."""
        for client in self._clients:
            client.close()
        await self._device.stop()

    async def _connect(self, settings: dict[str, Any]) -> None:
        config = _config("robot", settings)
        config["neighbour"] = [{"name": "camera", "host": CAMERA_ADDRESS}]
        config["topology"] = {"wireless": True}  # the emulated radio has a virtual interface
        config["floor"]["pose"] = [0, 0, 0]
        near = {"nearest": 1, "kinds": ["marker"], "of": ["x", "vx", "age"]}
        config["model"] = {"name": "speed", "inputs": {"near": near}}
        config["command"] = [
            {
                "topic": "motor/speed",
                "fallback": FALLBACK,
                "safe": False,
                "age_max_ms": round(AGE_MAX_S * 1e3),
                "requires": ["camera"],
            }
        ]
        self._device = Device(config)
        await self._device.start()
        self._log: set[bytes] = set()
        self._clients = [
            MqttTransport(self._device.port, "motor", self._on_command),
            MqttTransport(self._device.port, "log", lambda _, payload: self._log.add(payload)),
        ]
        await self._device.linked("camera")
        desk = identity_of(Path(settings["fleet"]), DESK)
        await run_flockmq("swarm", "go", "--identity", str(desk))

    def _on_command(self, _topic: str, payload: bytes) -> None:
        # A result without the marker counts as one from the first scan, and so as unsafe.
        seen_m = float(payload)
        self._command(None if seen_m == FALLBACK else max(round((seen_m - FIRST_M) / PERIOD_S), 0))
