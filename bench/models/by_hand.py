"""The baseline of a rollout: programs that pass a model through one Mosquitto, as a retained message over mutual TLS.

As among devices, the first program has the file when the clock starts, and all report obstacles and run inferences
meanwhile. Each receiver checks the hash and syncs the file to disk. Each program then loads the model and runs it once.
They check no signature, do not pace the transfer, and do not try the model in a separate process. Each has one
connection, so its obstacles wait behind the model.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import time
from contextlib import AsyncExitStack
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import aiomqtt
import numpy as np

from bench.brokers.brokers import start_mosquitto
from bench.brokers.tls import client_context, tls_listener
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.role import BenchRole
from bench.fleets.requests import ask_all
from bench.models.model_device import GREY, first_due_ns
from bench.models.rollout import ARRIVAL_S, SETTLE_S, summarise
from bench.models.switches import Switch
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet
from flockmq_agent.engine.runtimes.tflite import find_runtime

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.common.result import BenchResult, Figure
    from flockmq_agent.core.interfaces.backend import Backend

__all__ = ["HandWritten", "time_by_hand"]

_HASH_BYTES: Final = 32
_OBSTACLE: Final = {"kind": "vehicle", "approach": "north", "distance_m": 10.0}


async def time_by_hand(
    processes: Processes,
    result: BenchResult,
    network: Callable[[int], bytes],
    *,
    devices: int,
    times: int,
    rate: float,
) -> dict[str, Figure]:
    """Measure what `time_new_versions` measures among devices. The first version only warms the programs up."""
    fleet, port = processes.directory("fleet"), free_port()
    names = [f"d{number}" for number in range(devices)]
    make_fleet(fleet, "bench", ["broker", *names])
    broker = await start_mosquitto(processes, more=tls_listener(identity_of(fleet, "broker"), port))
    if isinstance(broker, str):
        return {"new_version_ms": broker}
    programs = [
        await processes.start_role(
            name,
            "bench.models.by_hand:HandWritten",
            port=port,
            identity=str(identity_of(fleet, name)),
            file=str(processes.path / f"{name}.tflite"),
            rate=rate,
        )
        for name in names
    ]
    await ask_all(programs[1:], "subscribe_to_model")
    switches = []
    for seed in range(1, times + 2):
        (processes.path / f"{names[0]}.tflite").write_bytes(network(seed))
        await asyncio.sleep(SETTLE_S)
        began_ns = await programs[0].ask("publish")
        switches.append(Switch(began_ns, max(await ask_all(programs, "switched"))))
    return await summarise(programs, switches[1:], result)


class HandWritten(BenchRole):
    """One program, which keeps its model in a file."""

    async def open(self, *, port: int, identity: str, file: str, rate: float) -> None:
        """Connect, and begin to work."""
        self._file, self._stack = Path(file), AsyncExitStack()
        self._model: Backend | None = None
        self._switches_ns: asyncio.Queue[int] = asyncio.Queue()
        self._published_ns: list[int] = []
        self._latencies: list[tuple[int, float]] = []
        """For each obstacle of another program: when it was due, and its latency in ms."""
        no_delay = [(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)]
        self._client = await self._stack.enter_async_context(
            aiomqtt.Client(
                "127.0.0.1",
                port,
                tls_context=client_context(identity),
                socket_options=no_delay,
                timeout=ARRIVAL_S,
            )
        )
        await self._client.subscribe("obstacle", qos=1)
        self._work = asyncio.gather(self._receive(), self._observe(rate))

    async def subscribe_to_model(self) -> None:
        """Receive new versions from now on."""
        await self._client.subscribe("model", qos=1)

    async def publish(self) -> int:
        """Publish the file and switch to it; return the time just before."""
        began_ns, data = time.monotonic_ns(), self._file.read_bytes()
        await self._client.publish("model", sha256(data).digest() + data, qos=1, retain=True)
        self._switch(data)
        return began_ns

    async def switched(self) -> int:
        """Wait for the next switch to a new version, and return its time."""
        if self._work.done():
            self._work.result()
        return await self._switches_ns.get()

    async def window(self, *, after_ns: int, until_ns: int) -> dict[str, Any]:
        """Return the obstacles between two times, as `ModelDevice.window` does."""
        return {
            "is_over": any(due_ns >= until_ns for due_ns in self._published_ns),
            "published": sum(after_ns <= due_ns < until_ns for due_ns in self._published_ns),
            "latencies_ms": [ms for due_ns, ms in self._latencies if after_ns <= due_ns < until_ns],
        }

    async def close(self) -> None:
        """Disconnect."""
        self._work.cancel()
        await self._stack.aclose()

    async def _observe(self, rate: float) -> None:
        name, every_ns = self._file.stem, round(1e9 / rate)
        due_ns = first_due_ns(name, every_ns)
        async with asyncio.TaskGroup() as unacknowledged:
            while True:
                await asyncio.sleep(max(0, due_ns - time.monotonic_ns()) / 1e9)
                payload = json.dumps(_OBSTACLE | {"by": name, "due_ns": due_ns})
                unacknowledged.create_task(self._client.publish("obstacle", payload, qos=1))
                self._published_ns.append(due_ns)
                await asyncio.sleep(0)  # the obstacle leaves before the model runs
                self._infer()
                due_ns += every_ns

    async def _receive(self) -> None:
        async for message in self._client.messages:
            if message.topic.matches("model"):
                digest, data = message.payload[:_HASH_BYTES], message.payload[_HASH_BYTES:]
                if sha256(data).digest() != digest:
                    raise BenchFailed("the model has arrived damaged")
                self._store(data)
                self._switch(data)
            elif (obstacle := json.loads(message.payload))["by"] != self._file.stem:
                due_ns = obstacle["due_ns"]
                self._latencies.append((due_ns, (time.monotonic_ns() - due_ns) / 1e6))

    def _store(self, data: bytes) -> None:
        with self._file.open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file)

    def _switch(self, data: bytes) -> None:
        self._model = find_runtime().load(data, 1)
        self._infer()
        self._switches_ns.put_nowait(time.monotonic_ns())

    def _infer(self) -> None:
        if self._model is not None:
            self._model.invoke(np.full(self._model.input.shape, GREY, np.float32))
