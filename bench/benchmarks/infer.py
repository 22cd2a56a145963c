"""`infer`: measures what a decision costs in addition to the model itself.

Measures the time that the worker process adds to a call, for a trivial model and for one of 4 MB; the time from capture
to decision while a version is replaced, and with and without traffic on the device, in alternating windows; the cost of
a snapshot and of the features with a large world; and whether a device keeps its model when it is offered damaged ones
(`bad_models.py`).

Where the overhead comes from: while a network runs for 7 ms, CPU and caches become cold. Two processes that
only ask and answer, one of them with an event loop, then take 66 us, and flockmq 143 us in alternating windows; without
a network 22 and 45 us. The rest is copying the image (24 us), and some twenty calls in Python that take a few
microseconds each with cold caches. None of them stands out.

Where the delay by traffic comes from: a decision takes three passes of the device's loop, and two of them also read and
store a frame of messages, in 0.5 to 1.5 ms each. Measure on a quiet machine. The sender has the lowest priority, so
other programs starve it, and its messages then come in bursts.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from bench.common.figures import median, percentile, ratio
from bench.common.obstacle_updates import OBSERVER, SITE, updates
from bench.common.processes import Processes
from bench.common.progress import in_parts, note_position
from bench.common.result import BenchResult
from bench.inference.deciding_device import JUNCTION
from bench.inference.model_swaps import measure_swaps
from bench.models.bad_models import offer_all
from bench.models.tflite_file import convolutions
from flockmq.features.junctions.features import INPUT_SHAPE
from flockmq.features.junctions.forecast import make
from flockmq_agent.contract.messages import Heartbeat, JunctionReading, encode
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Observation
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.runtimes.tflite import PROBE_MODEL
from flockmq_agent.engine.tensors.image_input import Pixels
from flockmq_agent.world.reducer import World
from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.node.node import Delivered
from flockmq_broker.topics.topic_names import heartbeat_topic, sensor_topic

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.common.processes import RoleProcess

__all__ = ["run"]

DEVICES: Final = 100
OBSTACLES: Final = 1_000
TRAFFIC_PER_S: Final = 5_000
CAPTURES_PER_S: Final = 50
ALONE_FACTOR: Final = 5
_BEAT: Final = Heartbeat(at_ms=1, incarnation=1, uptime_s=1.0, links=1, sequence=1)


@dataclass(frozen=True, slots=True)
class InferPlan:
    """The number of calls, windows and damaged models."""

    calls: int = 3_000
    windows: int = 5
    seconds: float = 6.0
    rounds: int = 1_000
    bad_models: int = 200
    """Each takes a new worker and a few inferences. `--only "bad models"` offers ALONE_FACTOR times as many."""


QUICK: Final = InferPlan(calls=50, windows=1, seconds=1.5, rounds=20, bad_models=25)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure; `only` selects `times` or `bad models`."""
    plan = QUICK if quick else InferPlan()
    result = BenchResult("infer")
    if not only or "times" in only:
        note_position("part", 1, 2, "times")
        await _times(plan, result)
    if not only or "bad models" in only:
        async with Processes() as processes:
            note_position("part", 2, 2, "bad models")
            factor = ALONE_FACTOR if only == ["bad models"] and not quick else 1
            await offer_all(processes, factor * plan.bad_models, result)
    return result


async def _times(plan: InferPlan, result: BenchResult) -> None:
    network, camera = convolutions(1), Pixels(mean=0.0, deviation=255.0)
    overheads = [
        await _overhead(result, "tiny", PROBE_MODEL, plan.calls),
        await _overhead(result, "convolutions, 4 MB", network, plan.calls // 5, camera),
    ]
    result.ratios["overhead_p50_us"] = max(p50 for p50, _ in overheads)
    result.ratios["overhead_p99_us"] = max(p99 for _, p99 in overheads)
    await measure_swaps(result, plan.windows, plan.seconds / 3)
    await _decisions(result, plan)
    _world(result, plan)


async def _overhead(
    result: BenchResult, name: str, model: bytes, calls: int, pixels: Pixels | None = None
) -> tuple[float, float]:
    """Return p50 and p99 of the overhead (round trip less inference), in microseconds."""
    async with InferenceClient(pixels=pixels) as client:
        info = await client.load(model, hashlib.sha256(model).hexdigest())
        features = np.zeros(info.input.shape, np.float32 if pixels is None else np.uint8)

        def fill(into: np.ndarray[Any, Any]) -> None:
            into[...] = features

        overheads, invokes = [], []
        for _ in range(calls):
            began_ns = time.perf_counter_ns()
            _, inference = await client.infer_filled(fill)
            taken_ns = time.perf_counter_ns() - began_ns
            overheads.append((taken_ns - inference.invoke_ns) / 1e3)
            invokes.append(inference.invoke_ns / 1e3)
    p50, p99 = percentile(overheads, 50), percentile(overheads, 99)
    result.add(
        name,
        overhead_p50_us=p50,
        overhead_p99_us=p99,
        invoke_p50_us=percentile(invokes, 50),
        input_kb=features.nbytes / 1e3,
    )
    return p50, p99


async def _decisions(result: BenchResult, plan: InferPlan) -> None:
    """Measure from capture to decision, quiet and with TRAFFIC_PER_S messages a second from a neighbour."""
    async with Processes(timed=plan is not QUICK) as processes:
        decider = await processes.start_role(
            "decider",
            "bench.inference.deciding_device:DecidingDevice",
            device="b",
            state=str(processes.directory("b")),
            neighbours=[],
        )
        near = await processes.start_role(
            "near",
            "bench.systems.flockmq:FlockmqPublisher",
            device=OBSERVER,
            state=str(processes.directory("near")),
            neighbours=[["b", decider.opened]],
            timestamps=str(processes.path / "timestamps"),
        )
        near.lower_priority()
        for role in (decider, near):
            await role.ask("linked", links=1)
        quiet: list[dict[str, Any]] = []
        busy: list[dict[str, Any]] = []
        await _window(decider, plan.seconds)  # warms up
        for number in in_parts(range(plan.windows), "window"):
            quiet.append(await _window(decider, plan.seconds))
            count = round(TRAFFIC_PER_S * plan.seconds)
            await near.ask("prepare", first=number * count, count=count)
            traffic = asyncio.create_task(near.ask("publish", rate=TRAFFIC_PER_S))
            busy.append(await _window(decider, plan.seconds, during_traffic=True))
            await traffic
    p99 = {}
    for name, windows in (("quiet", quiet), (f"{TRAFFIC_PER_S:,} messages a second", busy)):
        p99[name] = median([percentile(window["ms"], 99) for window in windows])
        result.add(
            name,
            decision_p50_ms=median([percentile(window["ms"], 50) for window in windows]),
            decision_p99_ms=p99[name],
            decisions=sum(len(window["ms"]) for window in windows),
            messages_per_s=median([window["messages_per_s"] for window in windows]),
        )
    quiet_ms, busy_ms = p99.values()
    result.ratios["decision_p99_over_quiet"] = ratio(busy_ms, quiet_ms)
    result.ratios["decision_p99_difference_ms"] = busy_ms - quiet_ms


async def _window(
    decider: RoleProcess, seconds: float, *, during_traffic: bool = False
) -> dict[str, Any]:
    answer: dict[str, Any] = await decider.ask(
        "decide", rate=CAPTURES_PER_S, seconds=seconds, during_traffic=during_traffic
    )
    return answer


def _world(result: BenchResult, plan: InferPlan) -> None:
    """Measure a snapshot of a large world after one more message, and the features from it."""
    world, clock = World(SITE, "near"), time.time_ns() // 1_000_000 << LOGICAL_BITS
    devices = [JUNCTION, *(f"dev-{number}" for number in range(DEVICES - 1))]
    reading = JunctionReading(1.0, 1, (1, 2, 3, 4), (2, 3, 4, 5), (5.0, 6.0, 7.0, 8.0), 1)
    for device in devices:
        beat = heartbeat_topic(site=SITE, device=device)
        seen = sensor_topic(site=SITE, device=device, name=SENSOR_NAME)
        for topic, message in ((beat, _BEAT), (seen, reading)):
            world.apply(_delivered(device, clock, topic, encode(message)), 1)
    sightings = updates(0, OBSTACLES + plan.rounds + 1)
    for topic, payload in sightings[:OBSTACLES]:
        world.apply(_delivered(OBSERVER, clock, topic, payload), 1)
    features, into = make(JUNCTION, {}), np.zeros(INPUT_SHAPE, np.float32)
    snapshots, fills = [], []
    for number, (topic, payload) in enumerate(sightings[OBSTACLES:]):
        world.apply(_delivered(OBSERVER, clock + number, topic, payload), 1)
        snapshots.append(_timed_us(world.snapshot))
        observation = Observation(1, reading, ())
        snapshot = world.snapshot()
        fills.append(
            _timed_us(partial(features.note, observation, snapshot))
            + _timed_us(partial(features.fill, into))
        )
    result.add(
        f"world of {OBSTACLES:,} obstacles and {DEVICES} devices",
        snapshot_p50_us=percentile(snapshots, 50),
        snapshot_p99_us=percentile(snapshots, 99),
        features_p50_us=percentile(fills, 50),
        features_p99_us=percentile(fills, 99),
    )
    result.ratios["snapshot_us"] = percentile(snapshots, 50)
    result.ratios["features_us"] = percentile(fills, 50)


def _timed_us(work: Callable[[], Any]) -> float:
    began_ns = time.perf_counter_ns()
    work()
    return (time.perf_counter_ns() - began_ns) / 1e3


def _delivered(origin: str, clock: int, topic: str, payload: bytes) -> Delivered:
    return Delivered(origin, 1, clock, 0, topic, payload, retained=False, rebuild=False)
