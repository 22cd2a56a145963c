"""The package's names: those of earlier releases, those beside a program's own modules, and mistyped ones."""

import logging
import runpy
import subprocess
import sys
from importlib.util import find_spec

import pytest

import flockmq
from flockmq import earlier_names
from flockmq_agent import device
from flockmq_broker.base.runtime import tasks
from tests.support.paths import IMPORT_PATH, ROOT

OLD_NAMES = """
import agent.device, agent.messages, broker.errors, flockmq
from agent.traffic import trace
import flockmq.agent.device, flockmq.agent.interfaces.sensor, flockmq.broker.errors, flockmq.messages
from flockmq.agent.crdt import orset
import flockmq_agent.optional.junctions.sensor, flockmq_agent.world.crdt.orset
from flockmq_agent.world.view import Heard
assert Heard is flockmq.Heard
assert agent.device is flockmq.agent.device is flockmq_agent.device
assert broker.errors is flockmq.broker.errors
assert flockmq.agent.interfaces.sensor.Sensor is flockmq.Sensor
assert flockmq.messages.Message is flockmq.Message
assert orset is flockmq_agent.world.crdt.orset
assert agent.device.Device is flockmq.Device
assert agent.messages.__name__ == "flockmq_agent.contract.messages"
assert agent.messages.__spec__.name == "flockmq_agent.contract.messages"
assert trace is flockmq_agent.optional.junctions.sensor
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
assert call_factory("flockmq.agent.junctions.trace:make", "j-1-1", {}, Sensor).ttl_ms
"""


OWN_EXAMPLE = """
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.features import Features
from flockmq_agent.core.interfaces.sensor import Sensor
assert call_factory("examples.parking_sensor:make", "a", {}, Sensor).ttl_ms == 7
assert call_factory("examples.occupancy_features:make", "a", {}, Features)
"""


def run(code, *, folder, path=IMPORT_PATH):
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


@pytest.mark.slow
def test_earlier_names_can_be_run(tmp_path):
    """As the releases 0.1.0 and 0.2.0 could be, for example by a service."""
    command = [sys.executable, "-m", "agent.cli", "--version"]
    path = {"PYTHONPATH": IMPORT_PATH}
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


def test_earlier_names_import_with_two_installations(tmp_path):
    (tmp_path / "broker.py").write_text((ROOT / "deploy/earlier_names/broker.py").read_text())
    assert run("import broker.errors", folder=tmp_path).stderr == ""


@pytest.mark.slow
def test_own_copy_of_an_example_comes_before_the_shipped_one(tmp_path):
    """Release 0.1.0 had the examples in a folder `examples`, to be copied and changed."""
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples" / "parking_sensor.py").write_text(
        "class Lot:\n    ttl_ms = 7\n    def observations(self): ...\n"
        "def make(device, options):\n    return Lot()\n"
    )
    assert run(OWN_EXAMPLE, folder=tmp_path).stderr == ""


@pytest.mark.slow
@pytest.mark.parametrize("file", ["agent.py", "broker.py", "agent/__init__.py", "agent/sensor.py"])
def test_own_module_beside_device_toml_wins_as_a_factory(tmp_path, file):
    own = tmp_path / "device" / file
    own.parent.mkdir(parents=True)
    own.write_text("def make(device, options):\n    raise SystemExit('own module')\n")
    module = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    (tmp_path / "device" / "device.toml").write_text(
        f'device = "a"\n[sensor]\nfactory = "{module}:make"\n'
    )
    done = run("import flockmq; flockmq.Device('device/device.toml')", folder=tmp_path)
    assert done.stderr == "own module\n"


def test_each_alias_leads_to_a_module():
    targets = [*earlier_names._ALIASES.values(), *earlier_names._FOLDERS.values()]
    targets += [module for modules in earlier_names._SPLIT.values() for module in modules]
    assert [name for name in targets if find_spec(name) is None] == []


@pytest.mark.parametrize("module", [device, tasks])
def test_loggers_are_below_the_logger_flockmq(module, caplog):
    with caplog.at_level(logging.DEBUG, "flockmq"):
        module.logger.debug("heard")
    (record,) = caplog.records
    assert record.name in {"flockmq.agent.device", "flockmq.broker.base.runtime.tasks"}


def test_completion_offers_the_public_names_before_they_are_imported():
    assert dir(flockmq) == sorted(flockmq.__all__)


@pytest.mark.slow
def test_command_line_runs_under_its_earlier_module_name(monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["flockmq", "--version"])
    with pytest.raises(SystemExit) as ended:
        runpy.run_module("flockmq.agent.cli", run_name="__main__")
    assert ended.value.code == 0
    assert capsys.readouterr().out.startswith("flockmq ")
