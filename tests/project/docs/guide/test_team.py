"""docs/guide/team.md is followed as written, and its result is the team in deploy/team."""

import json
import re
import runpy
import shlex
import shutil
import subprocess

import onnx
import pytest

from flockmq.testing import LocalSwarm
from flockmq_broker.api.errors import FlockmqError
from tests.cli.apps.swarm.live import own_swarm
from tests.project.docs.guide.team_folder import AGENT, FOLDER, PAGE, SETTINGS, make_team
from tests.project.docs.guide.terminal import shell
from tests.project.docs.pages import commands
from tests.support.waiting import DEADLINE_S


@pytest.fixture
def my_team(tmp_path):
    return make_team(tmp_path)


def test_page_quotes_the_finished_folder():
    assert (FOLDER / "rover.toml").read_text().endswith(SETTINGS)
    assert (FOLDER / "agent.py").read_text() == AGENT
    assert len(AGENT.splitlines()) <= 40


def test_model_is_the_one_that_its_script_makes():
    made = runpy.run_path(FOLDER / "make_model.py")["make"]()
    assert made.graph == onnx.load(FOLDER / "drive-1.onnx").graph


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_team_of_the_page_survives_a_killed_rover_and_a_split(my_team):
    (line,) = commands(PAGE, "Test it")
    assert "1 passed" in shell(line, my_team.parent)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients")
def test_team_of_the_page_runs_in_one_yard(my_team):
    run, *subscriptions = commands(PAGE, "Run it")
    assert run == f"flockmq swarm run {my_team.name}"
    with own_swarm(my_team) as swarm:
        printed = swarm.read("has collected", "; 12 left")
        inputs, result = (
            json.loads(subprocess.check_output(shlex.split(line.replace("1901", str(swarm.port))), timeout=DEADLINE_S))
            for line in subscriptions
        )  # fmt: skip
    assert len(set(re.findall(r"simulator \| (r\d) has collected", printed))) > 1
    assert inputs["inputs"]["litter"]["columns"] == ["x", "y", "mine", "present"]
    assert len(result["rows"]["places"]) == 3


@pytest.mark.slow
async def test_simulator_that_crashes_fails_the_test_with_its_error(tmp_path):
    folder = shutil.copytree(FOLDER, tmp_path / "team")
    (folder / "shared_simulator.py").write_text("raise ValueError('no field')")
    with pytest.raises(
        FlockmqError, match=r"shared_simulator\.py exited with status 1: ValueError: no field"
    ):
        async with LocalSwarm(folder, devices=1) as swarm:
            await swarm.wait_for("r1", "never")
