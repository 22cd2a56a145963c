"""A device that decides: a node, its world, and the shipped forecaster in its worker.

Observations arrive at a fixed rate, as from a camera, and the time from capture to decision is recorded. Messages of
neighbours are reduced into the world at the same time.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from bench.common.node_role import NodeRole
from bench.common.obstacle_updates import SITE
from bench.common.processes import BenchFailed
from bench.common.waiting import until
from bench.inference.model_swaps import PATIENT
from flockmq.features.junctions.forecast import make
from flockmq_agent.contract.messages import JunctionReading
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.inference.loop import Decision, InferenceLoop
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.world.reducer import World

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_broker.node.node import Delivered

__all__ = ["DecidingDevice"]

JUNCTION = "j-1-1"
TRAFFIC_WITHIN_S = 60.0


class DecidingDevice(NodeRole):
    """Decides with the shipped forecaster, and reduces the messages of a neighbour."""

    async def open(self, *, device: str, state: str, neighbours: list[list[Any]]) -> int:
        """Start node, worker and loop; return the port."""
        port = await self.start_node(device, state, neighbours)
        self._world = World(SITE, device)
        self._reduced = 0
        self.node.subscribe(self._deliver)
        self._features = make(JUNCTION, {})
        self._client = InferenceClient()
        await self._client.start()
        await self._load()
        self._decisions_ms: list[float] = []
        self._loop: InferenceLoop[Observation] = InferenceLoop(
            self._client, self._fill, self._record, limits=PATIENT
        )
        self._running = asyncio.create_task(self._loop.run())
        self._tick_s = 0
        return port

    async def decide(self, *, rate: float, seconds: float, during_traffic: bool) -> dict[str, Any]:
        """Capture at this rate for this long; with `during_traffic`, start when traffic arrives.

        Returns the milliseconds of each decision, and the messages reduced per second.

        Raises:
            BenchFailed: No message arrives.
        """
        reduced = self._reduced
        # The sender gets only the CPU time that others leave.
        if during_traffic and not await until(
            lambda: self._reduced > reduced, within_s=TRAFFIC_WITHIN_S
        ):
            raise BenchFailed("the neighbour sends no traffic")
        self._decisions_ms = []
        started_s = time.monotonic()
        for number in range(round(rate * seconds)):
            wait_s = started_s + number / rate - time.monotonic()
            if wait_s > 0:
                await asyncio.sleep(wait_s)
            self._capture()
        await asyncio.sleep(1 / rate)
        taken_s = time.monotonic() - started_s
        return {"ms": self._decisions_ms, "messages_per_s": (self._reduced - reduced) / taken_s}

    async def close(self) -> None:
        """Stop everything."""
        self._running.cancel()
        with suppress(asyncio.CancelledError):
            await self._running
        await self._client.stop()
        await super().close()

    async def _load(self) -> None:
        model = PackageFolder().package("forecaster", "1").read(Kind.TFLITE)
        await self._client.load(model, sha256_of(model))

    def _deliver(self, batch: list[Delivered]) -> None:
        self._world.apply_batch(batch, time.monotonic_ns())
        self._reduced += len(batch)

    def _capture(self) -> None:
        captured_ns = time.monotonic_ns()
        self._tick_s += 1
        reading = JunctionReading(
            tick_s=self._tick_s,
            phase=self._tick_s // 20 % 4,
            standing=(1, 2, 3, 4),
            vehicles=(2, 3, 4, 5),
            speed_mps=(5.0, 6.0, 7.0, 8.0),
            at_ms=0,
        )
        observation = Observation(captured_ns, reading, ())
        self._features.note(observation, self._world.snapshot())
        self._loop.submit_nowait(observation)

    def _fill(self, observation: Observation, into: FloatArray) -> InputAge:
        self._features.fill(into)
        return InputAge(observation.captured_ns, self._features.state_age_ns())

    def _record(self, decision: Decision[Observation]) -> None:
        self._decisions_ms.append(decision.latency_ns / 1e6)
