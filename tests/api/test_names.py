"""The package's names: those of earlier releases, those beside a program's own modules, and mistyped ones."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

OLD_NAMES = """
import agent.device, agent.messages, broker.errors, flockmq
from agent.traffic import trace
import flockmq_agent.apps.traffic.sensor
assert agent.device is flockmq_agent.device
assert agent.device.Device is flockmq.Device
assert agent.messages.__name__ == "flockmq_agent.contract.messages"
assert agent.messages.__spec__.name == "flockmq_agent.contract.messages"
assert trace is flockmq_agent.apps.traffic.sensor
assert broker.errors.Refused is flockmq.Refused
"""

OWN_AGENT = """
import agent, broker.mine
import flockmq
assert agent.mine and broker.mine.mine
assert flockmq.Node and flockmq.Device and flockmq.load_config
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.sensor import Sensor
assert call_factory("agent.traffic.trace:make", "j-1-1", {}, Sensor).ttl_ms
"""


OWN_EXAMPLE = """
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.features import Features
from flockmq_agent.core.interfaces.sensor import Sensor
assert call_factory("examples.parking_sensor:make", "a", {}, Sensor).ttl_ms == 7
assert call_factory("examples.occupancy_features:make", "a", {}, Features)
"""


def run(code, *, folder, path=ROOT):
    """Run a program in a folder, with flockmq installed in `path`."""
    (folder / "program.py").write_text(code)
    return subprocess.run(
        [sys.executable, "program.py"],
        cwd=folder,
        env={"PYTHONPATH": str(path)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.slow
@pytest.mark.parametrize("first", ["", "import flockmq\n"])
def test_earlier_names_are_the_same_modules(first, tmp_path):
    assert run(first + OLD_NAMES, folder=tmp_path).stderr == ""


@pytest.mark.slow
def test_earlier_names_are_the_same_modules_in_the_checkout():
    done = subprocess.run(
        [sys.executable, "-c", OLD_NAMES], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.stderr == ""


def test_earlier_names_can_be_run(tmp_path):
    """As the releases 0.1.0 and 0.2.0 could be, for example by a service."""
    command = [sys.executable, "-m", "agent.cli", "--version"]
    path = {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        command, cwd=tmp_path, env=path, capture_output=True, text=True, check=False
    )
    assert (done.stdout[:8], done.stderr) == ("flockmq ", "")


@pytest.mark.slow
def test_program_may_have_an_agent_and_a_broker_of_its_own(tmp_path):
    (tmp_path / "agent.py").write_text("mine = True\n")
    (tmp_path / "broker").mkdir()
    (tmp_path / "broker" / "mine.py").write_text("mine = True\n")
    assert run(OWN_AGENT, folder=tmp_path).stderr == ""


def test_own_copy_of_an_example_comes_before_the_shipped_one(tmp_path):
    """Release 0.1.0 had the examples in a folder `examples`, to be copied and changed."""
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples" / "parking_sensor.py").write_text(
        "class Lot:\n    ttl_ms = 7\n    def observations(self): ...\n"
        "def make(device, options):\n    return Lot()\n"
    )
    assert run(OWN_EXAMPLE, folder=tmp_path).stderr == ""
