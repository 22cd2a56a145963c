"""Whole devices in one process, each with a worker: canaries, waiting devices and held versions."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
import pytest

from flockmq_agent.core.config.device_config import NeighbourConfig
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.rollout import canary_gate, follower
from flockmq_agent.models.rollout.follower import IDLE
from tests.agent.models.devices import device, pair, running
from tests.agent.models.follow import (
    OTHER,
    UNMET_CASES,
    faulty,
    good,
    inject_faults,
    package,
    payload,
)
from tests.support.waiting import until

NAMES = ("a", "b", "c", "d")
READING = "flock/v1/town/sensor/a/motor"
INPUTS = {
    "features": "flockmq_agent.inference.local.field_inputs:make",
    "options": {"inputs": {"x": "sensor/a/motor/window"}},
}


@asynccontextmanager
async def fleet(tmp_path, models):
    """Run four devices in a chain with version 1. Yield them and all their statuses."""
    devices = []
    told = []

    def hear(batch):
        for message in batch:
            if "/model-status/" in message.topic and message.payload:
                status = msgspec.json.decode(message.payload)
                told.append((message.origin, status["version"], status["state"]))

    for name in NAMES:
        neighbours = tuple(
            NeighbourConfig(name=each.node.device, host="127.0.0.1", port=each.node.port)
            for each in devices[-1:]
        )
        devices.append(device(tmp_path, name, neighbours, models=models, inputs=INPUTS))
        await devices[-1].start()
    devices[0].node.subscribe(hear)
    try:
        for each in devices:
            await until(lambda e=each: sum(e.report()["peers"].values()) == 3, "all are alive")
        await devices[0].publish_model(payload(good(models), 1))
        for each in devices:
            await until(lambda e=each: state(e) == ("1", "active"), "version 1")
        yield devices, told
    finally:
        for each in devices:
            await each.stop()


@asynccontextmanager
async def readings(device):
    """Publish what the models of all devices run on."""

    async def publish():
        while True:
            await device.node.publish(READING, b'{"window": [1, 0, 0, 1]}')
            await asyncio.sleep(0.05)

    publishing = asyncio.create_task(publish())
    try:
        yield
    finally:
        publishing.cancel()


def state(each):
    model = each.report()["models"].get("occupancy", {})
    return model.get("version"), model.get("state")


def reason(each):
    return each.report()["models"]["occupancy"]["reason"]


@pytest.mark.long
async def test_other_devices_follow_when_the_canaries_are_healthy(tmp_path, monkeypatch):
    monkeypatch.setattr(canary_gate, "CHECK_INTERVAL_S", 0.05)
    models = tmp_path / "models"
    rollout = RolloutPolicy(canary_share=0.25, health_window_s=1.0)
    second = good(models, "2", OTHER, rollout=rollout)

    async with fleet(tmp_path, models) as (devices, told):
        await devices[2].publish_model(payload(second, 2))
        async with readings(devices[0]):
            for each in devices:
                await until(lambda e=each: state(e) == ("2", "active"), "version 2")
        assert {name for name, *said in told if said == ["2", "waiting"]} == set(NAMES)
        at = [name for name, *said in told if said == ["2", "watched"]]
        proved = told.index((at[0], "2", "active"))
        others = [told.index((name, "2", "watched")) for name in at[1:]]
        assert len(at) == 4
        assert all(proved < began for began in others)


@pytest.mark.long
async def test_bad_version_stays_on_its_canaries_and_the_next_one_is_used(tmp_path, monkeypatch):
    monkeypatch.setattr(canary_gate, "CHECK_INTERVAL_S", 0.05)
    models = tmp_path / "models"
    rollout = RolloutPolicy(canary_share=0.25, health_window_s=1.0)
    second = good(models, "2", OTHER, rollout=rollout, cases=UNMET_CASES)

    async with fleet(tmp_path, models) as (devices, told):
        await devices[1].publish_model(payload(second, 2))
        held = [("1", "held")] * 3
        await until(
            lambda: sorted(map(state, devices)) == [("1", "failed"), *held], "three hold it"
        )
        (canary,) = {name for name, *said in told if said == ["2", "failed"]}
        for each in devices:
            assert reason(each).startswith(("case: ", f"failed on {canary}: case: "))
        # An operator's rollback frees all of them at once.
        await devices[3].publish_model(payload(good(models), 3))
        for each in devices:
            await until(lambda e=each: state(e) == ("1", "active"), "version 1")


@pytest.mark.long
async def test_canary_without_inferences_releases_no_version(tmp_path, monkeypatch):
    """The version fails on real readings, which come only after its health window."""
    monkeypatch.setattr(canary_gate, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(follower, "IDLE_CHECK_S", 0.3)
    models, faults = tmp_path / "models", tmp_path / "faulty"
    faults.mkdir()
    inject_faults(monkeypatch, faults)
    rollout = RolloutPolicy(canary_share=0.25, health_window_s=0.1)
    second = package(models, "2", faulty("later"), OTHER, rollout=rollout)

    async with fleet(tmp_path, models) as (devices, told):
        await devices[1].publish_model(payload(second, 2))
        idle = ("2", "watched", IDLE)
        await until(
            lambda: idle in [(*state(each), reason(each)) for each in devices], "an idle canary"
        )
        expected = [("1", "waiting")] * 3 + [("2", "watched")]
        await until(lambda: sorted(map(state, devices)) == expected, "three that wait")
        (faults / "fail").touch()
        async with readings(devices[0]):
            held = [("1", "held")] * 3
            await until(
                lambda: sorted(map(state, devices)) == [*held, ("1", "rolled-back")],
                "three hold it",
            )
        assert len({name for name, *said in told if said == ["2", "watched"]}) == 1


async def test_device_with_an_empty_folder_gets_versions_from_its_neighbour(tmp_path, caplog):
    """People copy the settings of the first device, whose folder has the packages."""
    models = tmp_path / "models"
    first = good(models)

    async with pair(tmp_path, models, tmp_path / "none") as (a, b):
        await a.publish_model(payload(first, 1))
        await until(running(b, "1"), "version 1 at the neighbour")
    assert "none contains no model package, so versions come from other devices" in caplog.text
