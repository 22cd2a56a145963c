"""Starts devices on loopback that share inference."""

import io
import time
from contextlib import AsyncExitStack, asynccontextmanager

import msgspec
import numpy as np
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.device import Device
from flockmq.features.offloading.runner import InferenceJob
from flockmq.features.offloading.scheduling.latency_estimate import LatencyEstimate
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo, pack
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    NeighbourConfig,
)
from flockmq_agent.core.interfaces.features import InputOrigin
from flockmq_agent.core.reports.fields import DeviceReport
from tests.agent.models.follow import SITE
from tests.support.waiting import until

MODEL = ModelConfig(
    name="occupancy",
    features="tests.features.offloading.features:make",
    unsigned=True,
)
PATIENT_MS = 60_000
"""The longest deadline in [ask]: the tests may run on a busy machine."""


def config(tmp_path, name, at=None, *, model=MODEL, **tables):
    """Return the configuration of a device, linked to the one whose node is `at`."""
    near = () if at is None else (NeighbourConfig(name=at.device, host="127.0.0.1", port=at.port),)
    return Config(
        device=name,
        site=SITE,
        state=str(tmp_path / name),
        broker=BrokerConfig(port=0),
        neighbour=near,
        model=model,
        **tables,
    )


@asynccontextmanager
async def devices(tmp_path, **tables):
    """Start devices by name, each linked to the first. `tables` has the tables of device.toml for each."""
    async with AsyncExitStack() as stack:
        started = {}
        for name, changes in tables.items():
            first = next(iter(started.values()), None)
            made = config(tmp_path, name, first and first.node, **changes)
            started[name] = await stack.enter_async_context(Device(made))
        yield started


def runner(device):
    return device._inference.shared_inference.runner


def helpers(device, wanted):
    """Return the names of the devices that `device` could ask."""
    return {helper.device for helper in runner(device).ranked(wanted, 0)}


async def offered(device, wanted, *names):
    await until(lambda: helpers(device, wanted) == set(names), f"offers of {names}")


def job(draft, values, wanted=(), model=""):
    form = WireTensorInfo.of(draft.inputs[0])
    now_s = time.monotonic()
    return InferenceJob(
        PackedTensor(form, pack(values, form)),
        now_s + PATIENT_MS / 1000,
        now_s,
        tuple(wanted),
        model,
    )


def inputs(draft, count, seed=1):
    """Return random inputs for a model."""
    random = np.random.default_rng(seed)
    return [random.random(draft.inputs[0].shape, np.float32) for _ in range(count)]


async def answers(device, values):
    """Return the answer that the device's model gives to its inference loop, with its provenance."""
    client = device._inference._own_model._loop._client
    client._origin = lambda _: InputOrigin(time.monotonic_ns(), 0, 0.0, 0.0)
    _, result = await client.infer_filled(lambda into: np.copyto(into, values))
    return result


def seems_to_take(device, own_ms):
    """Let the device's own model seem to take so long."""
    client = device._inference._own_model._loop._client
    client._usual = LatencyEstimate()
    client._usual.add(own_ms, time.monotonic())


def shown(device):
    """Return what `flockmq status` shows of a device."""
    out = io.StringIO()
    render(msgspec.convert(device.report(), DeviceReport), Console(file=out, width=300))
    return out.getvalue()
