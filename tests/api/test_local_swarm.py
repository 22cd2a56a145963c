"""`flockmq.testing` with a swarm's folder. tests/project/docs/guide/test_swarm_folder.py runs the template's test."""

import asyncio
import os
import tomllib

import pytest

from flockmq import ConfigError, FlockmqError
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.testing import LocalFleet, LocalSwarm, until
from tests.support.program import output_of

RESULT = "flock/v1/farm/inference/r1/drive"


@pytest.fixture
def folder(tmp_path):
    create_swarm(tmp_path, "farm", 2)
    return tmp_path


@pytest.mark.slow
async def test_devices_with_the_unchanged_settings_take_a_model(folder):
    settings = tomllib.loads((folder / "rover.toml").read_text())
    package = folder / "package"
    names = "--name", "drive", "--version", 1, "--task", "speed"
    output_of("model", "pack", folder / "drive-1.tflite", *names, "-o", package)
    async with LocalFleet() as fleet:
        for name in ("r1", "r2"):
            device = await fleet.add_device({"device": name, **settings})
        publish = "model", "publish", package, "-p", device.port, "--wait-for", 2
        assert "2 devices running it" in await asyncio.to_thread(output_of, *publish)


async def test_killed_rover_returns_with_its_agent_and_gets_the_model(folder, monkeypatch):
    monkeypatch.setenv("FLOCKMQ_IDENTITY", str(folder / "identity-of-a-real-fleet"))
    async with LocalSwarm(folder) as swarm:
        with pytest.raises(ConfigError, match=r"has no drive-3\.tflite or drive-3\.onnx"):
            await swarm.publish_model(3)
        with pytest.raises(AssertionError, match="at r2; none has come"):
            await swarm.wait_for("r2", RESULT, timeout=0)
        await swarm.kill("r1")
        await swarm.publish_model(2)
        await swarm.restart("r1")
        assert (await swarm.wait_for("r2", RESULT))["version"] == "2"
        await swarm.wait_for("r1", "flock/v1/farm/sensor/r1/pose", lambda pose: pose["speed_mps"])


@pytest.mark.slow
async def test_agent_that_crashes_fails_the_test_at_once(folder):
    (folder / "hardware.py").write_text("1 / 0")
    with pytest.raises(FlockmqError, match=r"agent of r1 exited .*ZeroDivisionError"):
        async with LocalSwarm(folder, devices=1) as swarm:
            await swarm.wait_for("r1", RESULT, timeout=3600)


@pytest.mark.slow
async def test_hardware_is_pretended_until_the_last_swarm_stops(folder, monkeypatch):
    monkeypatch.setenv("FLOCKMQ_PRETEND", "0")
    (folder / "agent.py").write_text("import os\nopen(os.environ['FLOCKMQ_PRETEND'], 'w')")
    async with LocalSwarm(folder, devices=1) as first, LocalSwarm(folder, devices=1):
        await until((folder / "1").exists)
        await first.stop()
        assert os.environ["FLOCKMQ_PRETEND"] == "1"
    assert os.environ["FLOCKMQ_PRETEND"] == "0"
