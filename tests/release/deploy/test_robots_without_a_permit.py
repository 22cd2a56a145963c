"""A board is installed, updated and given models while its robot is stopped or waits for a `go`."""

import asyncio
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest
import yaml

from flockmq.cli.board.update_trial import SignsOfWork, wait_for_signs
from flockmq.testing import LocalFleet, LocalSwarm
from flockmq_agent.core.reports.activity import VARIABLE, read_activity
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.features.hall.commands.robots import curve_settings
from tests.support.paths import ROOT
from tests.support.program import run_cli
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SWARM = ROOT / "deploy/swarm"
RESULTS = "flock/v1/swarm/inference/r1/drive"


def problems_of(device):
    return {problem["kind"] for problem in device.report()["problems"]}


async def passes_the_playbooks_check(port):
    (play,) = yaml.safe_load((ROOT / "deploy/ansible/install.yml").read_text())
    (task,) = (each for each in play["tasks"] if each["name"].startswith("Check the fleet"))
    script = task["ansible.builtin.shell"].replace(
        "/opt/flockmq/bin", str(Path(sys.executable).parent)
    )
    script = script.replace("{{ flockmq_status_options | default('') }}", f"--port {port}")
    done = await asyncio.to_thread(subprocess.run, ["sh", "-c", script], capture_output=True)
    return done.returncode == 0


@pytest.mark.parametrize("is_stopped", [False, True], ids=["waiting", "stopped"])
async def test_rover_passes_an_update_and_a_rollout_without_publishing_a_result(
    tmp_path, monkeypatch, is_stopped
):
    async def publish(version, *options):
        words = "swarm", "publish", SWARM, version, "--port", rover.port, "--wait-for", 1
        done = await asyncio.to_thread(run_cli, *words, *options)
        assert not done.code, done.err
        return done.out

    def status():
        return rover.report()["models"]["drive"]

    monkeypatch.setenv(VARIABLE, str(file := tmp_path / "activity.json"))
    async with LocalSwarm(SWARM, devices=1, sends_go=False) as swarm:
        rover = swarm.device("r1")
        if is_stopped:
            await order(rover, STOP)
        await publish(1)
        assert not await wait_for_signs(SignsOfWork(("driver",), has_results=True), 60, file)
        assert read_activity(file).is_withheld
        assert await passes_the_playbooks_check(rover.port)

        assert "no agent has tried it" in await publish(2, "--health-window", 1)
        assert not rover.report()["forecast"]
        assert problems_of(rover) == {"stop"}

        await order(rover, GO)
        await swarm.wait_for("r1", RESULTS, lambda result: result["version"] == "2")
        await until(lambda: (status()["state"], status()["reason"]) == ("active", ""), "the proof")


async def test_waiting_robot_is_healthy_and_only_other_problems_stop_the_playbook():
    async with LocalFleet(sends_go=False) as fleet:
        robot = await fleet.add_device(curve_settings() | {"device": "r1", "http": {"port": 0}})
        await fleet.add_device({"device": "camera"})
        await until(lambda: problems_of(robot) == {"stop"}, "the wait")
        async with aiohttp.ClientSession(robot.report()["http"]["address"]) as session:
            assert (await session.get("/healthz")).status == 200
        await fleet.kill("camera")
        await until(lambda: problems_of(robot) > {"stop"}, "the loss")
        await asyncio.sleep(1)
        assert not await passes_the_playbooks_check(robot.port)
