"""Healthy rovers keep moving, also on a network that loses packets."""

import asyncio
import shutil

import pytest

from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.testing import LocalSwarm, run
from tests.project.docs.pages import append, edit
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

ROVERS = 3
WATCHED_MOTORS = """
class Rover(Rover):
    is_driving = False

    def drive(self, *command):
        self.is_driving = any(command)
        super().drive(*command)

    def stop(self):
        if self.is_driving:
            print("the motors stop unasked")
        super().stop()
"""


def template(folder):
    create_swarm(folder, "farm", ROVERS)


def team(folder):
    shutil.copytree(ROOT / "deploy/team", folder, dirs_exist_ok=True)
    wanted = "self.rover.stop()"
    edit(folder / "agent.py", wanted, f"self.rover.is_driving = False; {wanted}")


def unwanted_stops(folder, loss, seconds, capsys):
    """Return the lines in which a rover's motors or its agent report a stop, from the time when all have moved."""
    append(folder / "hardware.py", WATCHED_MOTORS)

    async def story():
        async with LocalSwarm(folder, devices=ROVERS, loss=loss) as swarm:
            await swarm.publish_model(1)
            for name in swarm.names:
                poses = f"flock/v1/+/sensor/{name}/pose"
                await swarm.wait_for(name, poses, lambda pose: pose["speed_mps"])
            capsys.readouterr()
            await asyncio.sleep(seconds)
            return [line for line in capsys.readouterr().out.splitlines() if " stop" in line]

    return run(story())


@pytest.mark.parametrize(
    "seconds", [8, pytest.param(600, marks=[pytest.mark.long, pytest.mark.timeout(7_200)])]
)
@pytest.mark.parametrize("loss", [0, 0.1])
@pytest.mark.parametrize("create", [template, team])
def test_rovers_make_no_unwanted_stop(tmp_path, capsys, create, loss, seconds):
    create(tmp_path)
    assert unwanted_stops(tmp_path, loss, seconds, capsys) == []


def test_stop_for_a_stalled_sensor_is_counted(tmp_path, capsys):
    template(tmp_path)
    stall = "Rover.visible_rocks = lambda _: time.sleep(2 * (time.monotonic() > 1003)) or {}"
    append(tmp_path / "hardware.py", stall)
    stops = unwanted_stops(tmp_path, 0, 6, capsys)
    assert "r1 | the motors stop unasked" in stops
    assert any(line.startswith("r1 | the rover stops because") for line in stops)
