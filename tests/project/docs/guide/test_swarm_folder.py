"""The quotations and first commands of docs/guide/swarm.md. tests/release/docker/test_swarm.py runs the next ones."""

import shlex
import shutil
import subprocess
import sys

import pytest

from tests.agent.apps.swarm.live import own_swarm
from tests.project.docs.pages import blocks, commands, edit
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S
from tools.example_models import DRIVE_VERSIONS, drive_model

FOLDER = ROOT / "deploy" / "swarm"
PAGE = "docs/guide/swarm.md"


@pytest.mark.parametrize(("language", "file"), [("python", "agent.py"), ("toml", "rover.toml")])
def test_page_quotes_the_folder(language, file):
    (quoted,) = (each.text for each in blocks(PAGE) if each.language == language)
    assert quoted in (FOLDER / file).read_text()


def test_readme_quotes_the_settings():
    (quoted,) = (each.text for each in blocks("README.md") if each.language == "toml")
    assert quoted in (FOLDER / "rover.toml").read_text()


@pytest.mark.parametrize("version", DRIVE_VERSIONS)
def test_models_are_those_that_the_tool_writes(version):
    assert (FOLDER / f"drive-{version}.tflite").read_bytes() == drive_model(DRIVE_VERSIONS[version])


@pytest.fixture
def my_swarm(tmp_path):
    (create,) = commands(PAGE, "Create it")
    output_of(*create.split()[1:], cwd=tmp_path)
    return tmp_path / "my-swarm"


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients")
def test_new_swarm_runs_as_printed(my_swarm):
    run, *subscriptions = commands(PAGE, "Run it")
    assert run == f"flockmq swarm run {my_swarm.name}"
    with own_swarm(my_swarm) as swarm:
        swarm.read("r5 | device: runs version 1 of drive")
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


@pytest.mark.long
def test_its_test_fails_without_the_neighbours_rock(my_swarm):
    edit(my_swarm / "test_swarm.py", '"boulder", "rock"', '"boulder", "flower"')
    assert "at r2; the last one was" in run_its_test(my_swarm)
