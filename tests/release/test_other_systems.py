"""An operator works from a Mac, and whatever needs Linux says so in one sentence. Both systems are only emulated."""

import json
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.other_systems import environment_of
from tests.support.paths import ROOT
from tests.support.program import device, flockmq, member_toml, output_of

APPLE_SILICON = {"platform_machine": "arm64", "sys_platform": "darwin", "platform_system": "Darwin"}
MODEL = '[model]\nname = "drive"\ninputs.rock_m = "count/a"\ninputs.tasks = "count/b"\n'
MODEL += 'inputs.drivers = "count/c"\ninputs.samples = "count/d"\n'


@pytest.fixture
def mac(tmp_path):
    return {"env": environment_of("mac", tmp_path), "cwd": tmp_path}


def assert_needs_linux(result):
    assert result.code != 0
    (line,) = result.err.splitlines()
    assert "needs Linux" in line


def test_apple_silicon_gets_every_dependency():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    markers = {each.name: each.marker for each in map(Requirement, project["dependencies"])}
    assert not [name for name, only in markers.items() if only and not only.evaluate(APPLE_SILICON)]


@pytest.mark.long
def test_mac_makes_a_fleet_publishes_its_model_and_watches_it(mac, tmp_path):
    for line in (
        "swarm new swarm",
        "fleet init town",
        "fleet issue r1",
        "fleet issue desk --role operator",
        "model pack swarm/drive-1.tflite --name drive --version 1 --task speed -o drive-1",
    ):
        output_of(*line.split(), **mac)
    config = member_toml(tmp_path, "r1")
    config.write_text(config.read_text() + MODEL)
    with device(config) as (_, _, port):
        at = "-p", port, "--identity", "identity-desk"
        published = output_of("model", "publish", "drive-1", "--wait-for", 1, *at, **mac)
        assert "1 device running it" in published
        assert json.loads(output_of("status", "--json", *at, **mac))["device"] == "r1"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("line", ["swarm run swarm", "demo", "run"])
def test_mac_says_which_commands_need_linux(mac, tmp_path, line):
    output_of("swarm", "new", "swarm", cwd=tmp_path)
    (tmp_path / "device.toml").write_text(f'device = "r1"\n[broker]\nport = 0\n{MODEL}')
    assert_needs_linux(flockmq(*line.split(), **mac))


@pytest.mark.long
def test_mac_says_that_the_test_of_a_swarm_needs_linux(mac):
    program = "from flockmq.testing import LocalSwarm; LocalSwarm('.')"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False, **mac
    )
    assert "needs Linux" in done.stderr.splitlines()[-1]


@pytest.mark.slow
def test_windows_is_referred_to_wsl(tmp_path):
    result = flockmq("status", env=environment_of("windows", tmp_path))
    assert_needs_linux(result)
    assert "WSL2" in result.err


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a git checkout")
@pytest.mark.parametrize(
    "name", ["deploy/pi/install", "deploy/compose/identities.sh", "deploy/swarm/drive-1.tflite"]
)
def test_clone_made_on_windows_has_the_same_bytes(name):
    def checked_out(autocrlf):
        command = "git", "-c", f"core.autocrlf={autocrlf}", "cat-file", "--filters", f"HEAD:{name}"
        return subprocess.check_output(command, cwd=ROOT)

    assert checked_out("true") == checked_out("false")
