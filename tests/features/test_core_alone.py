"""Without both `optional/` folders, the essential code works, and whatever asks for a feature gets one sentence.

The tests of the swarm's demo, of a new swarm and of the harbour, in tests/project/docs/, also run without them.
"""

import subprocess
import sys

import pytest

from tests.support.core_alone import delete_optional_features
from tests.support.program import assert_one_line, device_toml, flockmq

pytestmark = pytest.mark.slow

MODEL = '[model]\nname = "m"\ninputs.x = "count/x"\n'
TABLES = {
    "bridge": '[[bridge]]\nname = "plant"\nhost = "127.0.0.1"\nout = [{ filter = "plant/#" }]',
    "cameras": '[sensor]\nsource = "door.mp4"',
    "hall": f'{MODEL}[[command]]\ntopic = "motor"\nfallback = 0',
    "home_assistant": "[home_assistant]",
    "hourly_counts": '[[hourly]]\nname = "cars"\ncount = "count/cars"',
    "inference_server": "[http]\nport = 0\ngrpc_port = 0",
    "junctions": "[sensor]",
    "learning": f"{MODEL}[learn]",
    "mappings": '[sensor]\npose = { topics = ["odometry"], jq = "." }',
    "offloading": "[ask]",
    "sites": '[[bridge]]\nname = "backbone"\nhost = "127.0.0.1"\nsites = true',
}
COMMANDS = {
    "demo city": "junctions",
    "demo hall": "hall",
    "fleet backbone": "sites",
    "hall": "hall",
    "messages map": "mappings",
    "model cuts model.tflite": "offloading",
    "model pack model.tflite --name m --version 1 --task classify --cut x --stage a": "offloading",
    "stops": "hall",
    "teach": "learning",
}
OWN_CAMERA = """
from types import SimpleNamespace

def make(device, options):
    pictures = SimpleNamespace(access="device", newest=lambda: None, take=lambda: ((), frozenset()))
    return SimpleNamespace(ttl_ms=1000, observations=observations, pictures=pictures)

async def observations():
    yield
"""
IMPORTS_EVERYTHING = """
import importlib.util, pkgutil, flockmq_agent, flockmq_broker
from flockmq import *

for package in flockmq_agent, flockmq_broker:
    assert not importlib.util.find_spec(f"{package.__name__}.optional")
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
"""


@pytest.fixture(autouse=True, scope="module")
def core_alone(tmp_path_factory):
    with pytest.MonkeyPatch.context() as monkeypatch:
        delete_optional_features(tmp_path_factory.mktemp("installed"), monkeypatch)
        yield


@pytest.mark.long_cases(keep_every=3)
@pytest.mark.parametrize("feature", TABLES)
def test_file_that_asks_for_a_feature_is_refused(tmp_path, feature):
    result = flockmq("run", "--config", device_toml(tmp_path, TABLES[feature]))
    assert_one_line(result, f"optional/{feature}, which is missing from this installation")


def test_hub_is_refused(tmp_path):
    config = device_toml(tmp_path, '[[hub]]\nhost = "127.0.0.1"')
    sentence = (
        r"\[\[hub]] needs the optional feature flockmq_broker/optional/bridge, which is missing"
    )
    assert_one_line(flockmq("run", "--config", config), sentence)


def test_own_sensor_with_pictures_is_refused(tmp_path):
    (tmp_path / "own.py").write_text(OWN_CAMERA)
    config = device_toml(tmp_path, '[sensor]\nfactory = "own:make"')
    sentence = "a sensor with images needs the optional feature flockmq/features/cameras"
    assert_one_line(flockmq("run", "--config", config), sentence)
    assert sentence in flockmq("doctor", "--config", config).out


@pytest.mark.parametrize("command", COMMANDS)
def test_command_of_a_feature_is_refused(command):
    assert_one_line(flockmq(*command.split()), f"optional/{COMMANDS[command]}, which is missing")


def test_help_lists_only_the_commands_of_the_core():
    listed = flockmq("--help").out + flockmq("fleet", "--help").out
    names = {line.split()[0] for line in listed.splitlines() if line.startswith("  ")}
    assert names & {"status", "enroll", "stops", "hall", "backbone"} == {"status", "enroll"}


def test_doctor_checks_a_file(tmp_path):
    result = flockmq("doctor", "--config", device_toml(tmp_path, MODEL))
    assert "A device can work here" in result.out, result.err


def test_all_modules_and_public_names_can_be_imported():
    subprocess.run([sys.executable, "-P", "-c", IMPORTS_EVERYTHING], check=True)
