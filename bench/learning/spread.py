"""Measures how soon all devices of a fleet use a new label.

The devices are in one process, each with two or more links and its own model in a worker. Readings come over MQTT.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.common.waiting import until
from bench.models.onnx_file import random_dense
from flockmq.device import Device
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    LearnConfig,
    ModelConfig,
    NeighbourConfig,
)
from flockmq_agent.models.manifest import (
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_envelope import write_envelope

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["seconds_until_all_know"]

SITE: Final = "bench"
MODEL: Final = "motion"
INPUTS: Final = 4
FEATURES: Final = 16


async def seconds_until_all_know(devices: int, lessons: int) -> list[float]:
    """Return how long each lesson takes until all devices use it, from the end of `Device.teach` on."""
    with tempfile.TemporaryDirectory() as folder:
        manifest = packed(Path(folder))
        async with AsyncExitStack() as stack:
            fleet: list[Device] = []
            for number in range(devices):
                near = [fleet[at] for at in {number - 1, number // 2} if 0 <= at < number]
                device = Device(_config(Path(folder), f"d-{number}", near))
                fleet.append(await stack.enter_async_context(device))
            await fleet[0].publish_model(manifest)
            for device in fleet:
                await until(partial(_runs, device))
                await _read(device, 2)
            return [await _teach(fleet, number) for number in range(lessons)]


def packed(folder: Path) -> bytes:
    """Pack a feature extraction model, and return its manifest."""
    described = VersionDescription(MODEL, "1", "a benchmark", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("motion.onnx", random_dense(INPUTS, FEATURES, 1))])
    write_package(folder / "models" / "motion-1", draft, contents)
    now_ms = wall_ms()
    manifest = manifest_from_draft(
        draft, site=SITE, counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
    )
    return write_envelope(encode_manifest(manifest))


def _config(folder: Path, name: str, near: Sequence[Device]) -> Config:
    return Config(
        device=name,
        site=SITE,
        state=str(folder / name),
        broker=BrokerConfig(port=0),
        neighbour=tuple(
            NeighbourConfig(name=each.node.device, host="127.0.0.1", port=each.node.port)
            for each in near
        ),
        model=ModelConfig(
            name=MODEL,
            features="flockmq_agent.inference.local.field_inputs:make",
            directory=str(folder / "models"),
            unsigned=True,
            options={"inputs": {"x": [f"sensor/{name}/motor/window"]}},
        ),
        learn=LearnConfig(share=True),
    )


def _runs(device: Device) -> bool:
    return bool(device.report()["models"].get(MODEL, {}).get("version"))


async def _read(device: Device, count: int) -> None:
    """Let a device's model run on this many readings."""
    name = device.node.device
    for _ in range(count):
        before = device.world.snapshot().inferences.get((name, MODEL))
        window = json.dumps({"window": [0.1] * INPUTS})
        await device.node.publish(f"flock/v1/{SITE}/sensor/{name}/motor", window)
        await until(lambda: device.world.snapshot().inferences.get((name, MODEL)) is not before)  # noqa: B023 - awaited here


async def _teach(fleet: Sequence[Device], number: int) -> float:
    """Teach one device a new label; return how long it takes until all know it."""
    teacher = fleet[number * 5 % len(fleet)]
    await _read(teacher, 5)
    await teacher.teach(f"label {number}", seconds=60)
    began_s = time.monotonic()
    waiting = list(fleet)
    while waiting:
        waiting = [each for each in waiting if each.report()["learning"]["labels"] <= number]
        await asyncio.sleep(0.002)
    return time.monotonic() - began_s
