"""A device's own model with its real inputs, loop and publisher, around a fake worker, follower and node.

It starts no process and opens no file, so a test takes milliseconds on virtual time.
Tests of whole devices use `../workbench.py`.
"""

import asyncio
import json
import time
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np

from flockmq_agent.core.config.tables.models import ModelConfig
from flockmq_agent.core.interfaces.backend import StateKind, TensorInfo
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import BatchEvent
from flockmq_agent.engine.results import InferenceResult, ModelInfo, Stream
from flockmq_agent.engine.tensors.named_arrays import NamedInputs, arrays_of
from flockmq_agent.inference.consumers import Consumers
from flockmq_agent.inference.local import field_inputs, pipeline
from flockmq_agent.models.rollout.follower import ModelFollower
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, clock, measurement

MS = 1_000_000
PATH = "sensor/pi/s/x"
TOPIC = f"flock/v1/{SITE}/sensor/pi/s"
OUTPUT = TensorInfo((1, 1), "float32", name="y")


def model(shape=(1, 1), dtype="float32", *, streams=False, tensor=None, **changes):
    """Describe a model with the input `x` and the output `y`."""
    x = TensorInfo(shape, dtype, name="x")._replace(**tensor or {})
    state = StateKind.KEPT if streams else StateKind.NONE
    info = ModelInfo("", 1, x, OUTPUT, runtime="sums", inputs=(x,), outputs=(OUTPUT,), state=state)
    return info._replace(**changes)


def fields(source=PATH):
    """Return the features of `inputs.x = source`."""
    return field_inputs.make("pi", {"inputs": {"x": source}})


async def settle():
    """Let the loop use all waiting readings."""
    await asyncio.sleep(0.001)


class SummingWorker:
    """Replaces `FailoverClient`. Its model sums the inputs, and all earlier ones if it streams."""

    reason = ""

    def __init__(self):
        self.in_use, self.stream, self.is_running = None, Stream(), False
        self.takes_s, self.provenance, self.inferences = 0, None, 0
        self._mark, self._sum = None, 0.0

    @property
    def streams(self):
        return self.in_use is not None and self.in_use.streams

    async def start_with_retries(self, _):
        self.is_running = True

    async def stop(self):
        self.is_running = False

    def statistics(self):
        return SimpleNamespace(
            worker_pid=7, inferences=self.inferences, workers_lost=0, runtime="idle"
        )

    async def infer_filled(self, fill):
        into = np.zeros(self.in_use.input.shape, np.float32)
        return fill(into), await self._run([into])

    async def infer_named(self, fill):
        into = NamedInputs(self.in_use.inputs)
        filled = fill(into)
        if into.urgency is not None:
            into.urgency.meanwhile()
        return filled, await self._run(arrays_of(into, into.tensors))

    async def _run(self, arrays):
        continues = self.streams and self._mark is self.stream.mark
        self._mark, self.inferences = self.stream.mark, self.inferences + 1
        self._sum = continues * self._sum + sum(float(each.sum()) for each in arrays)
        result = InferenceResult(np.float32([[self._sum]]), 5, self.in_use, self.provenance)
        if self.takes_s:
            await asyncio.sleep(self.takes_s)
        return result


class Follower:
    """Replaces `ModelFollower`. A version's name is also the digest of its file."""

    def __init__(self):
        self.status = self.active = self.compared = None
        self.refused, self.last_refused, self.stopped_by = {}, "", ""
        self.errors = dict

    def report(self):
        client = SimpleNamespace(in_use=self.active and not self.stopped_by, processor="CPU")
        return ModelFollower.report(SimpleNamespace(**vars(self), _client=client, _reporter=self))

    def follow(self, _client, _name, *, describe_mismatch, describe_silenced, inputs, main):
        assert main
        self.inputs = inputs
        self.describe_mismatch, self.describe_silenced = describe_mismatch, describe_silenced
        return self

    async def run(self):
        await asyncio.Event().wait()

    def problems(self):
        return ()

    def version_of(self, sha256):
        return sha256 or None

    def report_errors(self, errors):
        self.errors = errors

    def publish_stopped(self, reason):
        self.stopped_by = reason


class Rig:
    """The model `m` of the device `pi`, with these features and keys of `[model]`. It runs within `async with`.

    `running` is the model that runs as version 1 from the start; None for none. With `sensors`, it moves a robot.
    """

    def __init__(self, features=None, running=model(), sensors=None, **keys):
        self.world, self.worker, self.follower = World(SITE, "pi"), SummingWorker(), Follower()
        self.published, self.events, self._clocks = [], [], count()
        self.consumers = Consumers(SimpleNamespace(rule=(), command=(), model=None), "m")
        self.node = node = SimpleNamespace(
            steps=SimpleNamespace(are_steady=False),
            publish_nowait=lambda _, data: self.published.append(json.loads(data)),
            demand=SimpleNamespace(has_subscribers=lambda _: False),
        )
        local_device = SimpleNamespace(
            device="pi", site=SITE, node=node, now_ms=lambda: 5, blind_cameras={}
        )
        models = SimpleNamespace(library=None, follow=self.follower.follow)
        with (
            patch.object(pipeline, "FailoverClient", self._make_worker),
            patch.object(pipeline, "call_factory", lambda *_: features or fields()),
        ):
            config = ModelConfig(name="m", **keys)
            self.own = pipeline.OwnModel(
                local_device,
                config,
                self.world,
                models,
                self.events.append,
                self.consumers,
                sensors=sensors,
            )
        if running is not None:
            self.activate(running)

    async def __aenter__(self):
        self.task = asyncio.create_task(self.own.run())
        await settle()
        return self

    async def __aexit__(self, *_):
        if self.task.cancel():
            await asyncio.wait([self.task])
        else:
            self.task.result()

    def _make_worker(self, _limits, *, num_threads, edge_tpu):
        self.threads, self.edge_tpu = num_threads, edge_tpu
        return self.worker

    def activate(self, info, version="1"):
        """Run a version."""
        self.worker.in_use = info._replace(sha256=version)
        self.follower.inputs.on_switch()
        self.follower.status = SimpleNamespace(state="active", version=version, reason="")
        self.follower.active = SimpleNamespace(
            manifest=SimpleNamespace(version=version, variants=()),
            variant=SimpleNamespace(content=SimpleNamespace(sha256=f"file {version}")),
        )

    def reading(self, value, device="pi", name="s"):
        """Return a message that is newer than all before."""
        return measurement(device, name, next(self._clocks), x=value)

    def clock(self):
        """Return a hybrid clock value that is later than all before."""
        return clock(next(self._clocks))

    def deliver(self, *messages):
        """Apply one batch to the world, and tell the model."""
        outcomes = self.world.apply_batch(messages, time.monotonic_ns())
        self.own.inputs.hear(BatchEvent(messages, outcomes))

    async def send(self, *values):
        """Deliver readings in one burst, each as a batch of its own. Return the new results."""
        for value in values:
            self.deliver(self.reading(value))
        return await self.results()

    async def observe(self, *readings):
        """Pass on observations of the device's sensor. Return the new results."""
        for reading in readings:
            self.own.inputs.observe(Observation(time.monotonic_ns(), reading))
        return await self.results()

    async def results(self):
        """Wait for the loop, and return the number in each result that it publishes meanwhile."""
        before = len(self.published)
        await settle()
        return [each["forecast"][0] for each in self.published[before:]]

    def emitted(self, kind):
        return [each for each in self.events if isinstance(each, kind)]

    @property
    def status(self):
        return self.own.report()["worker"]

    @property
    def problems(self):
        return {each.about: each for each in self.own.problems()}


class Features:
    """A user's features, which fill a row of two with the last observation, and ignore None."""

    horizon_s = 10.0

    def __init__(self):
        self.value = 0

    def note(self, observation, _world):
        if observation.reading is None:
            return False
        self.value = float(observation.reading)
        return None

    def fill(self, into):
        into[0, :] = [self.value, 0]

    def state_age_ns(self):
        return 3 * MS
