"""Measures how much replacing a model delays decisions; a part of `infer`.

A model of 4 MB decides at a steady rate. From time to time the next version is loaded beside it, tried and swapped in,
as on a device. Windows with and without a swap alternate; latencies count from when a reading was due.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from bench.common.figures import percentile, ratio
from bench.common.waiting import until
from bench.models.tflite_file import convolutions
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.limits import LoopLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.inference.loop import Decision, InferenceLoop
from flockmq_agent.models.manifest import RolloutPolicy, manifest_from_draft
from flockmq_agent.models.rollout.trial import run_trial
from flockmq_broker.security.identity.limits import DAY_MS

if TYPE_CHECKING:
    from bench.common.result import BenchResult
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.models.manifest import Manifest

__all__ = ["PATIENT", "measure_swaps"]

RATE: Final = 50
"""Readings per second."""
VERSIONS: Final = 2
PATIENT: Final = LoopLimits(deadline_ms=60_000)
"""Limits with a long deadline, so that a busy machine delays decisions but drops none."""


class _Decider:
    """Decides on readings at a steady rate."""

    def __init__(self, client: FailoverClient) -> None:
        self._loop: InferenceLoop[int] = InferenceLoop(
            client, self._fill, self._record, limits=PATIENT
        )
        self._latencies_ms: list[float] = []

    async def run(self) -> None:
        """Run until cancelled."""
        await self._loop.run()

    async def window(self, seconds: float) -> list[float]:
        """Return the latency of the decisions of this many seconds, in ms."""
        latencies_ms: list[float] = []
        self._latencies_ms = latencies_ms
        before, count = self._undecided(), round(seconds * RATE)
        start_ns = time.monotonic_ns()
        for number in range(count):
            due_ns = start_ns + round(number * 1e9 / RATE)
            await asyncio.sleep(max(0, due_ns - time.monotonic_ns()) / 1e9)
            self._loop.submit_nowait(due_ns)
        await until(lambda: len(latencies_ms) + self._undecided() - before >= count, every_s=0.005)
        return latencies_ms

    @property
    def lost(self) -> int:
        """Number of readings without a decision, except those replaced by newer ones."""
        counted = self._loop.statistics()
        return counted.failed + counted.late + counted.stale

    def _undecided(self) -> int:
        """Return the number of all readings without a decision."""
        return self.lost + self._loop.statistics().superseded

    def _fill(self, reading: int, into: FloatArray) -> InputAge:
        into[...] = 0.5
        return InputAge(reading, 0)

    def _record(self, decision: Decision[int]) -> None:
        self._latencies_ms.append(decision.latency_ns / 1e6)


async def measure_swaps(result: BenchResult, windows: int, seconds: float) -> None:
    """Measure, and add `swap_p99_over_quiet`."""
    versions = [await asyncio.to_thread(_version, seed) for seed in range(VERSIONS)]
    quiet: list[float] = []
    swapping: list[float] = []
    async with FailoverClient() as client:
        serving = await client.prepare(versions[0][1])
        client.use(serving)
        decider = _Decider(client)
        running = asyncio.create_task(decider.run())
        await decider.window(seconds)  # warms up
        for number in range(windows):
            quiet += await decider.window(seconds)
            manifest, files = versions[(number + 1) % VERSIONS]
            window = asyncio.create_task(decider.window(seconds))
            version = await client.prepare(files)
            await run_trial(version, manifest, serving, lambda _: "")
            client.use(version)
            client.retire(serving)
            serving = version
            swapping += await window
        lost = decider.lost
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    for name, latencies_ms in (("no swap", quiet), ("a version is swapped", swapping)):
        result.add(
            name,
            decision_p50_ms=percentile(latencies_ms, 50),
            decision_p99_ms=percentile(latencies_ms, 99),
            decision_max_ms=max(latencies_ms),
            decisions=len(latencies_ms),
        )
    result.ratios["swap_p99_over_quiet"] = ratio(percentile(swapping, 99), percentile(quiet, 99))
    if lost:
        result.problems.append(f"{lost} readings got no decision during swaps")


def _version(seed: int) -> tuple[Manifest, dict[Kind, ModelFile]]:
    data = convolutions(10 + seed)
    described = VersionDescription(
        "classes", str(seed), "a benchmark", RolloutPolicy(), 0.0, 1.0, 1, None
    )
    draft, contents = pack(described, [("network", data)])
    manifest = manifest_from_draft(
        draft, site="city", counter=1 + seed, made_ms=0, expires_ms=DAY_MS
    )
    sha256 = draft.variants[0].content.sha256
    return manifest, {Kind.TFLITE: ModelFile(contents[Kind.TFLITE], sha256)}
