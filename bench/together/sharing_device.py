"""A device that serves or offloads inference, and reports its measurements.

Requests are sent at fixed times, so a slow answer does not delay the next request. Times are of CLOCK_MONOTONIC, which
all processes of a machine share.
"""
# ruff: noqa: SLF001 - a device is measured from inside

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, defaultdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

from bench.common.processes import BenchFailed
from bench.common.role import BenchRole
from bench.common.waiting import sleep_until, until
from bench.together.traffic import windows
from bench.together.unique_inputs import UniqueInputs
from flockmq.device import Device
from flockmq.features.offloading.part import OffloadingPart
from flockmq.features.offloading.runner import InferenceJob
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo, pack
from flockmq_agent.contract.messages import Obstacle, encode
from flockmq_agent.core.config.device_config import BrokerConfig, Config, HttpConfig, ModelConfig
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.core.interfaces.features import InputOrigin
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from flockmq_agent.engine.results import InferenceResult
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.topics import contract, topic_names

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.offloading.runner import JobResult
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["SITE", "SharingDevice", "features"]

SITE: Final = "city"
START_S: Final = 60.0


class SharingDevice(BenchRole):
    """Runs one device."""

    async def open(
        self,
        *,
        device: str,
        state: str,
        model: str | None,
        directory: str | None = None,
        share: dict[str, Any] | None = None,
        ask: dict[str, Any] | None = None,
        slow_ms: float = 0.0,
        own_slow_ms: float = 0.0,
        lies: bool = False,
        features: str = "bench.together.sharing_device:features",
    ) -> dict[str, int]:
        """Start without neighbours.

        Args:
            device: The device's id.
            state: The state folder.
            model: The name of the device's own model, if any.
            directory: A folder with model versions.
            share: The table `[share]`.
            ask: The table `[ask]`.
            slow_ms: Delay added to each inference for other devices.
            own_slow_ms: Delay added to each of the device's own inferences.
            lies: Whether the device gives wrong answers.
            features: The factory of the features of the device's own model.
        """
        own = model and ModelConfig(
            name=model,
            features=features,
            directory=directory,
            unsigned=True,
        )
        config = Config(
            device=device,
            site=SITE,
            state=state,
            broker=BrokerConfig(port=0),
            model=own or None,
            share=msgspec.convert(share, ShareConfig) if share is not None else None,
            ask=msgspec.convert(ask, AskConfig) if ask is not None else None,
            http=HttpConfig(port=0, grpc_port=0) if share is not None else None,
        )
        self._device = Device(config)
        self._invoked_ms: list[float] = []
        inference = self._device._inference
        assert isinstance(inference, OffloadingPart), "it shares or asks"
        self._together, self._own_model = inference.shared_inference, inference._own_model
        for served in self._together._served:
            self._watch(served, slow_ms / 1000, lies=lies)
        if own_slow_ms and self._own_model is not None:
            client: Any = self._own_model._loop._client
            client._own = _Slow(client._own, own_slow_ms / 1000)
        self._inputs = UniqueInputs(device)
        self._sent: list[tuple[float, str]] = []
        """The time and destination of each offloaded request."""
        self._record_requests()
        self._decided: list[float] = []
        self._obstacles_ms: list[float] = []
        self._device.node.subscribe(self._on_messages)
        await self._device.start()
        ports, parts = {"mqtt": self._device.node.port}, self._device._parts
        if config.http is not None:
            from flockmq.features.http.part import HttpPart  # noqa: PLC0415 - as above
            from flockmq.features.inference_server.part import KServePart  # noqa: PLC0415 - other devices lack this part

            ports["http"] = parts.require(HttpPart).port
            ports["grpc"] = parts.require(KServePart).grpc_port
        return ports

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self._device.node.dial(Neighbour(name, "127.0.0.1", port))

    async def publish_model(self, *, manifest: str) -> None:
        """Publish a version for the fleet."""
        await self._device.publish_model(manifest.encode())

    async def offered(self, *, name: str, devices: list[str]) -> None:
        """Wait until exactly these devices offer a model, and this device's own one runs."""

        def ready() -> bool:
            found = {helper.device for helper in self._together.runner.ranked(name, 0)}
            return found == set(devices) and (
                self._own_model is None or self._manifest() is not None
            )

        if not await until(ready, within_s=START_S, every_s=0.1):
            raise BenchFailed(f"{name} is not offered by {devices}")

    async def ask(
        self,
        *,
        count: int,
        interval_ms: float,
        within_ms: float = 60_000.0,
        seconds: float = math.inf,
    ) -> dict[str, Any]:
        """Send requests to other devices, none after `seconds`.

        Without an interval, each one follows the answer to the one before.
        """
        manifest = self._manifest()
        assert manifest is not None, "call offered() first"
        form = WireTensorInfo.of(manifest.inputs[0])
        bodies = [pack(values, form) for values in self._inputs.take(count, form.shape)]
        wanted = (manifest.variants[0].content.sha256,)
        took_ms: list[float] = []
        by: Counter[str] = Counter()
        ran_ms: defaultdict[str, float] = defaultdict(float)
        end_s = time.monotonic() + seconds

        async def one(number: int) -> None:
            begun_s = time.monotonic()
            if begun_s > end_s:
                return
            packed = PackedTensor(form, bodies[number])
            job = InferenceJob(packed, begun_s + within_ms / 1000, begun_s, wanted)
            try:
                result = await self._together.runner.run_remotely(job)
            except JobRefusedError as refusal:
                by[refusal.failure] += 1
                return
            took_ms.append((time.monotonic() - begun_s) * 1000)
            step = result.steps[0]
            by[step.device] += 1
            ran_ms[step.device] += step.ran_ms

        await _send(one, count, interval_ms)
        return {"took_ms": took_ms, "by": by, "ran_ms": ran_ms}

    async def invoked(self) -> list[float]:
        """Return how long each inference for others took inside the worker since the last call, in ms."""
        invoked, self._invoked_ms = self._invoked_ms, []
        return invoked

    async def decide(self, *, count: int, interval_ms: float) -> dict[str, Any]:
        """Let the device decide as its inference loop does, with `[ask]`; compare with its own model."""
        assert self._own_model is not None, "it has a model"
        manifest = self._manifest()
        assert manifest is not None, "call offered() first"
        client: Any = self._own_model._loop._client
        own = self._own_model.client
        inputs = self._inputs.take(count, manifest.inputs[0].shape)
        right = [(await own.infer_filled(partial(np.copyto, src=x)))[1].output for x in inputs]
        took_ms: list[float] = []
        by: Counter[str] = Counter()

        async def one(number: int) -> None:
            begun_ns = time.monotonic_ns()
            client._origin = lambda _: InputOrigin(begun_ns, 0, 0.0, 0.0)
            fill = partial(np.copyto, src=inputs[number])
            try:
                _, result = await client.infer_filled(fill)
            except InferenceError as error:
                by[type(error).__name__] += 1
                return
            took_ms.append((time.monotonic_ns() - begun_ns) / 1e6)
            assert isinstance(result, InferenceResult)
            by[result.provenance.device if result.provenance is not None else "itself"] += 1
            apart = np.abs(result.output - right[number]).max()
            by["wrong"] += bool(apart > manifest.sample.tolerance)
            by["different"] += bool(apart > 0)

        await _send(one, count, interval_ms)
        return {"took_ms": took_ms, "by": by}

    async def forecast(self, *, every_s: int) -> dict[str, Any]:
        """Forecast the shipped traffic as the inference loop does; return the mean error, and who answered."""
        assert self._own_model is not None, "it has a model"
        client: Any = self._own_model._loop._client
        client._origin = lambda _: InputOrigin(time.monotonic_ns(), 0, 0.0, 0.0)
        errors: list[float] = []
        kinds: Counter[str] = Counter()
        for values, standing in windows(every_s):
            _, result = await client.infer_filled(partial(np.copyto, src=values))
            errors.append(float(np.abs(result.output - standing).mean()))
            kinds[result.provenance.kind if result.provenance is not None else "own"] += 1
        return {"error": float(np.mean(errors)), "kinds": kinds}

    async def sent_to(self, *, device: str, after_s: float) -> int:
        """Return how many requests were sent to a device after a time."""
        return sum(name == device and at_s > after_s for at_s, name in self._sent)

    async def decided(self) -> list[float]:
        """Return the latencies of the decisions that this device has published for others, in ms."""
        decided, self._decided = self._decided, []
        return decided

    async def report_obstacles(self, *, count: int, interval_ms: float) -> None:
        """Publish obstacles, each named after its time."""
        event = Obstacle(
            kind="car", state="present", approach="north", distance_m=5, version=1, at_ms=0, ttl_ms=1_000
        )  # fmt: skip
        payload, device = encode(event), self._device.node.device
        begin_ns = time.monotonic_ns()
        for number in range(count):
            await sleep_until(begin_ns + int(number * interval_ms * 1e6))
            name = str(time.monotonic_ns())
            topic = topic_names.obstacle_topic(site=SITE, device=device, obstacle=name)
            self._device.node.publish_nowait(topic, payload)

    async def obstacle_latencies(self) -> list[float]:
        """Return the latencies of other devices' obstacles here, in ms."""
        found, self._obstacles_ms = self._obstacles_ms, []
        return found

    async def bytes_out(self) -> int:
        """Return the bytes sent on all links."""
        return sum(peer.bytes_out for peer in self._device.node.statistics().mesh.peers)

    async def report(self) -> dict[str, Any]:
        """Return the device's report on offloading."""
        return dict(msgspec.to_builtins(self._together.report()))

    async def close(self) -> None:
        """Stop."""
        await self._device.stop()

    def _record_requests(self) -> None:
        runner = self._together.runner
        ask = runner.ask

        async def recorded(
            worker: RemoteWorker, job: InferenceJob, *, alone: bool = True
        ) -> JobResult:
            self._sent.append((time.monotonic(), worker.device))
            return await ask(worker, job, alone=alone)

        runner.ask = recorded  # type: ignore[method-assign]  # measured here

    def _watch(self, served: Any, slow_s: float, *, lies: bool) -> None:
        """Note how long each inference of a model takes, and make its answers late or wrong."""
        infer = served._infer

        async def watched(packed: PackedTensor) -> tuple[Any, InferenceResult]:
            filled, result = await infer(packed)
            self._invoked_ms.append(result.invoke_ns / 1e6)
            if slow_s:
                await asyncio.sleep(slow_s)
            return filled, result._replace(output=result.output + 1) if lies else result

        served._infer = watched

    def _manifest(self) -> Manifest | None:
        follower = self._own_model.follower if self._own_model is not None else None
        return follower.active.manifest if follower is not None and follower.active else None

    def _on_messages(self, batch: list[Delivered]) -> None:
        for message in batch:
            if contract.classify(message.topic).name == "obstacle":
                published_ns = int(contract.parse(message.topic)["id"])
                self._obstacles_ms.append((time.monotonic_ns() - published_ns) / 1e6)
            elif "/inference/" in message.topic and message.origin == self._device.node.device:
                self._decided.append(msgspec.json.decode(message.payload)["latency_ms"])


async def _send(one: Any, count: int, interval_ms: float) -> None:
    """Send requests at fixed times, or one after the other."""
    if not interval_ms:
        for number in range(count):
            await one(number)
        return
    begin_ns, tasks = time.monotonic_ns(), []
    for number in range(count):
        await sleep_until(begin_ns + int(number * interval_ms * 1e6))
        tasks.append(asyncio.ensure_future(one(number)))
    await asyncio.gather(*tasks)


class _Slow:
    """Wraps a device's own model to simulate a slower device."""

    def __init__(self, own: Any, slow_s: float) -> None:
        self._own = own
        self._slow_s = slow_s

    @property
    def in_use(self) -> Any:
        """The model of the next inference."""
        return self._own.in_use

    async def infer_filled(self, fill: Any) -> Any:
        """Run the model after the delay."""
        await asyncio.sleep(self._slow_s)
        return await self._own.infer_filled(fill)


class _Constant:
    horizon_s = 0.0

    def note(self, observation: object, world: Snapshot) -> bool:
        """Take no observation."""
        del observation, world
        return False

    def fill(self, into: FloatArray) -> None:
        """Fill the input with a constant."""
        into[...] = 0.5

    def state_age_ns(self) -> int:
        """Return 0: nothing of other devices is used."""
        return 0


def features(device: str, options: Mapping[str, Any]) -> _Constant:
    """Create the features of the device's model."""
    del device, options
    return _Constant()
