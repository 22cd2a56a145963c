"""Versions whose forecasts are compared with what was measured later. Real devices and workers."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import BrokerConfig, Config, ModelConfig
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.inference.local.forecast_errors import VersionErrors
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.rollout.error_comparison import ErrorComparison
from flockmq_agent.models.rollout.version_switcher import ComparedVersions
from tests.agent.models.devices import running, state
from tests.agent.models.follow import OTHER, SITE, faulty, good, package, payload
from tests.support.waiting import until

WATCHED = RolloutPolicy(health_window_s=600)
STEP_S = 10
"""Time between two observations."""


class Measured:
    """Features whose measured values, and once their input, are set by the test."""

    odd = None

    horizon_s = 30.0
    truth = None

    def note(self, observation, world):
        pass

    def outcome(self, observation):
        return self.truth

    def state_age_ns(self):
        return 0


class Filled(Measured):
    def fill(self, into):
        into[...] = 0.5


class Named(Measured):
    def inputs(self):
        odd, self.odd = self.odd, None
        return {"x": np.full((1, 4), 0.5, np.float32) if odd is None else odd}


def make_filled(device, options):
    return Filled()


def make_named(device, options):
    return Named()


class Harness:
    """A device with version 1 of a model."""

    def __init__(self, device):
        self.device = device
        self.own_model = device._inference._own_model
        self.second = 0

    async def observe(self):
        """Pass an observation to the device, and wait for its forecast."""
        loop = self.own_model._loop
        decided = loop.statistics().decided
        self.own_model.inputs.observe(Observation(time.monotonic_ns(), self, None))
        await until(lambda: loop.statistics().decided > decided, "a forecast")
        self.second += STEP_S

    @property
    def tick_s(self):
        return self.second

    async def publish(self, draft):
        """Publish version 2, and wait until it is in use."""
        await self.device.publish_model(payload(draft, 2))
        await until(lambda: state(self.device).get("state") == "watched", "version 2")

    def published(self):
        return self.device.world.snapshot().model_status["a", "occupancy"]

    def error_of(self, version):
        return state(self.device)["errors"].get(version)


@asynccontextmanager
async def harness(tmp_path, make, first, error=0.0):
    """Run version 1, whose forecasts are wrong by `error`."""
    config = Config(
        device="a",
        site=SITE,
        state=str(tmp_path / "a"),
        broker=BrokerConfig(port=0),
        model=ModelConfig(
            name="occupancy",
            directory=str(tmp_path / "models"),
            features=f"{__name__}:{make.__name__}",
            unsigned=True,
        ),
    )
    device = Device(config)
    await device.start()
    try:
        await device.publish_model(payload(first, 1))
        await until(running(device, "1"), "version 1")
        it = Harness(device)
        await it.observe()
        forecast = device.report()["forecast"]
        it.own_model._features.truth = tuple(value + error for value in forecast)
        yield it
    finally:
        await device.stop()


@pytest.mark.slow
@pytest.mark.parametrize("make", [make_filled, make_named])
async def test_version_with_worse_forecasts_is_rolled_back(tmp_path, make):
    models = tmp_path / "models"
    first, second = good(models), good(models, "2", OTHER, rollout=WATCHED)

    async with harness(tmp_path, make, first) as it:
        await it.publish(second)
        while state(it.device)["state"] == "watched":
            await it.observe()
        assert state(it.device)["state"] == "rolled-back"
        assert state(it.device)["version"] == "1"
        assert state(it.device)["refused"] == {"worse results": 1}
        assert it.error_of("1") == 0 < it.error_of("2")
        await until(lambda: it.published().state == "rolled-back", "the published status")
        assert it.published().errors == state(it.device)["errors"]


@pytest.mark.slow
async def test_equally_good_version_is_kept(tmp_path):
    models = tmp_path / "models"
    first = good(models, "1", OTHER)
    second = package(models, "2", faulty("none"), OTHER, rollout=WATCHED)

    async with harness(tmp_path, make_filled, first, error=1.0) as it:
        await it.publish(second)
        measured = it.own_model._features
        truth, measured.truth = measured.truth, (float("nan"),) * 3
        await it.observe()
        measured.truth = truth
        while it.own_model.follower.compared is not None:
            await it.observe()
        assert state(it.device)["state"] == "watched"
        assert it.error_of("1") == pytest.approx(1, abs=0.01)
        assert it.error_of("2") == it.error_of("1")


@pytest.mark.slow
@pytest.mark.parametrize(
    "truth", [2.5, "much", [1.0, None, 2.0], [[1.0, 2.0, 3.0]], [1.7e308] * 3, None]
)
async def test_odd_measured_values_do_not_end_inference(tmp_path, truth):
    first = good(tmp_path / "models")

    async with harness(tmp_path, make_filled, first) as it:
        right, it.own_model._features.truth = it.own_model._features.truth, truth
        for _ in range(5):
            if truth == "much":  # the features failed, so there is no forecast
                it.own_model.inputs.observe(Observation(time.monotonic_ns(), it, None))
            else:
                await it.observe()
        it.own_model._features.truth = right
        for _ in range(10):
            await it.observe()
        assert it.device.report()["worker"]["ended"] == ""
        assert it.error_of("1") < 10


@pytest.mark.slow
async def test_odd_inputs_do_not_end_inference_while_versions_are_compared(tmp_path):
    models = tmp_path / "models"
    first, second = good(models), good(models, "2", OTHER, rollout=WATCHED)

    async with harness(tmp_path, make_named, first) as it:
        await it.publish(second)
        it.own_model._features.odd = [[1.0, 2.0], [3.0]]
        it.own_model.inputs.observe(Observation(time.monotonic_ns(), it, None))
        await until(lambda: it.device.report()["worker"]["failed"], "the refused input")
        await it.observe()
        assert it.device.report()["worker"]["ended"] == ""


class Client:
    """Always gives the same output."""

    streams = False

    def __init__(self, output):
        self.output = np.array([output])

    async def infer_filled(self, fill):
        fill(np.zeros(1))
        return None, SimpleNamespace(output=self.output)


async def compare(*, horizon_s=30.0, on_edge_tpu=False, seconds=0, start_s=0):
    """Run version 1, then compare version 2 with it on values that never change; return both errors."""
    versions = [
        SimpleNamespace(manifest=SimpleNamespace(version=name, variants=name)) for name in "12"
    ]
    comparison = ErrorComparison(1.1)
    clients = {"1": Client(1.0), "2": Client(2.0)}
    follower = SimpleNamespace(active=versions[0], compared=None)
    errors = VersionErrors(horizon_s, by_name=False, follower=follower)

    running = asyncio.create_task(errors.run())
    for second in range(start_s + seconds):
        if second == start_s:
            follower.active = versions[1]
            follower.compared = ComparedVersions("2", "1", clients, comparison)
        version = follower.active.manifest.version
        errors.came(float(second), [0.0])
        errors.save_input(np.zeros(1))
        served = 9.0 if on_edge_tpu else clients[version].output[0]
        errors.add_forecast(version, float(second), [0.0], [served], on_edge_tpu=on_edge_tpu)
        await asyncio.sleep(0)
    running.cancel()
    return comparison


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("start_s", [0, 400, 1_000])
@pytest.mark.parametrize("horizon_s", [30.0, 900.0])
async def test_versions_with_long_horizons_are_compared(horizon_s, start_s):
    found = await compare(horizon_s=horizon_s, start_s=start_s, seconds=round(16 * horizon_s))
    assert found.worse == "its mean error is 2, up from 1 with the previous version"


async def test_both_versions_are_compared_on_the_processor():
    """An Edge TPU has a file of its own."""
    found = await compare(on_edge_tpu=True, seconds=600)
    assert found.worse == "its mean error is 2, up from 1 with the previous version"


def test_version_with_a_name_that_was_used_before_starts_without_errors():
    follower = SimpleNamespace(compared=None)
    errors = VersionErrors(30.0, by_name=False, follower=follower)
    for files, forecast in (("old", 5.0), ("new", 1.0)):
        manifest = SimpleNamespace(version="1", variants=files)
        follower.active = SimpleNamespace(manifest=manifest)
        for second in range(0, 100, 10):
            errors.came(float(second), [0.0])
            errors.add_forecast("1", float(second), [0.0], [forecast], on_edge_tpu=False)
        assert errors.means() == {"1": forecast}
