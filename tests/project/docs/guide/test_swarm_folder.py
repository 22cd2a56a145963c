"""The quotations and commands of docs/guide/swarm.md."""

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from flockmq.testing import LocalFleet, until
from tests.cli.apps.swarm.live import RunningAgent, own_swarm, rover_without_model
from tests.project.docs.guide.real_hardware import MOCK_PINS, WATCH_PINS, add_real_hardware
from tests.project.docs.pages import append, blocks, commands, edit
from tests.support.core_alone import delete_optional_features
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S
from tools.example_models import DRIVE_VERSIONS, drive_model

FOLDER = ROOT / "deploy" / "swarm"
PAGE = "docs/guide/swarm.md"


@pytest.mark.parametrize(
    ("heading", "file"), [("The agent", "agent.py"), ("The model", "rover.toml")]
)
def test_page_quotes_the_folder(heading, file):
    (quoted,) = blocks(PAGE, heading)
    assert quoted.text in (FOLDER / file).read_text()


def test_every_command_is_tested():
    tested = [line for each in ("Create it", "Run it", "Test it") for line in commands(PAGE, each)]
    assert tested == commands(PAGE)


def test_readme_quotes_the_settings():
    (quoted,) = (each.text for each in blocks("README.md") if each.language == "toml")
    assert quoted in (FOLDER / "rover.toml").read_text()


@pytest.mark.parametrize("version", DRIVE_VERSIONS)
def test_models_are_those_that_the_tool_writes(version):
    assert (FOLDER / f"drive-{version}.tflite").read_bytes() == drive_model(DRIVE_VERSIONS[version])


@pytest.fixture
def core_alone(tmp_path, monkeypatch):
    delete_optional_features(tmp_path, monkeypatch)


@pytest.fixture
def my_swarm(tmp_path):
    """A new folder with the page's motors, which fail on this machine unless their pins are mocked."""
    (create,) = commands(PAGE, "Create it")
    output_of(*create.split()[1:], cwd=tmp_path)
    add_real_hardware(tmp_path / "my-swarm")
    return tmp_path / "my-swarm"


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients")
def test_new_swarm_runs_as_printed_without_optional_features(core_alone, my_swarm):
    run, *subscriptions = commands(PAGE, "Run it")
    assert run == f"flockmq swarm run {my_swarm.name}"
    with own_swarm(my_swarm) as swarm:
        swarm.read("r5 | device: runs version 1 of drive", "r5 | this rover simulates")
        for line in subscriptions:
            words = shlex.split(line.replace("1901", str(swarm.port)), comments=True)
            assert subprocess.check_output([*words, "-C", "1"], timeout=DEADLINE_S)


def run_its_test(folder):
    _, test = commands(PAGE, "Test it")
    command = [sys.executable, "-m", *test.split()]
    return subprocess.run(
        command, cwd=folder.parent, capture_output=True, text=True, check=False
    ).stdout


@pytest.mark.slow
def test_new_swarm_passes_its_test_inside_another_project(my_swarm):
    (my_swarm.parent / "pytest.ini").write_text("[pytest]\naddopts = --no-such-option")
    assert "1 passed" in run_its_test(my_swarm)


@pytest.mark.slow
async def test_pages_motors_and_bumper_work_on_mock_pins(my_swarm):
    append(my_swarm / "real_hardware.py", WATCH_PINS)
    async with LocalFleet() as fleet:
        device = await fleet.add_device(rover_without_model(my_swarm.parent))
        async with RunningAgent(my_swarm, device, os.environ | MOCK_PINS) as agent:
            await agent.read("this is r1")
            await agent.drive_until(0.4, "pins [0.5, 0.0, 0.5, 0.0]")
            await agent.drive_until(-9, "pins [0.0, 1.0, 0.0, 1.0]")
            (my_swarm / "bump").touch()
            await until(
                lambda: "bump" in str(device.world.snapshot().obstacles),
                "the bumper's rock",
            )
            await agent.read("pins [0.0, 0.0, 0.0, 0.0]")
            assert "simulates" not in agent.output


@pytest.mark.long
def test_its_test_fails_without_the_neighbours_rock(my_swarm):
    edit(my_swarm / "test_swarm.py", '"boulder", "rock"', '"boulder", "flower"')
    printed = run_its_test(my_swarm)
    assert "at r1; the last one was" in printed
    assert re.search(r"in story\n.*< 0\.05", printed), "it did not fail at the wait for a slow r1"
