"""The swarm's processes, settings and ports. tests/project/docs/guide/test_demo.py runs its whole story."""

import contextlib
import shutil
import signal
import socket
import tomllib

import psutil
import pytest
import yaml

from flockmq_agent.apps.demo.ports import PORT
from flockmq_agent.apps.swarm import layout
from flockmq_agent.apps.swarm.agents import AgentExitedError, Agents
from flockmq_agent.apps.swarm.fleet import SwarmFleet
from flockmq_agent.apps.swarm.layout import DIALS, ROVERS, Ports, choose_ports, find_folder
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.agent.apps.swarm.live import calm_swarm
from tests.support.paths import ROOT
from tests.support.program import poll_until

FOLDER = ROOT / "deploy" / "swarm"
PORTS = {rover: Ports(1 + at, 11 + at, 21 + at) for at, rover in enumerate(ROVERS)}


def test_folder_links_and_ports_are_those_of_compose():
    assert find_folder() == FOLDER
    services = yaml.safe_load((FOLDER / "docker-compose.yml").read_text())["services"]
    assert {rover: tuple(services[rover]["command"][1:]) for rover in ROVERS} == DIALS
    assert tuple(rover for rover in ROVERS if "west" in services[rover]["networks"]) == layout.WEST
    forwarded = services["relay"]["command"].split()
    assert {f"{layout.AMQTT_PORT}=/run/amqtt/r1", f"{layout.PAGE_PORT}=r1:8080"} <= {*forwarded}


def test_devices_get_all_settings_of_a_changed_file_and_listen_only_on_loopback(tmp_path):
    added = '\n[[rule]]\nname = "door"\nwhen = "count/Tür"\nabove = 2.5\n'
    text = (FOLDER / "rover.toml").read_text() + added
    (tmp_path / "rover.toml").write_text(text)
    SwarmFleet(tmp_path, tmp_path, PORTS, revive=False)
    given, written = tomllib.loads(text), tomllib.loads((tmp_path / "r3.toml").read_text())
    changed = {key for key in written if written[key] != given.get(key)}
    assert changed == {"device", "state", "broker", "amqtt", "http", "tls", "neighbour"}
    config = load(tmp_path / "r3.toml")
    assert {config.broker.host, config.http.host, config.tls.host} == {"127.0.0.1"}
    assert (config.amqtt.port, config.amqtt.guarded) == (3, True)


def test_broken_settings_are_named_with_their_line(tmp_path):
    (tmp_path / "rover.toml").write_text("site = swarm\n")
    with pytest.raises(ConfigError, match=r"rover\.toml: .*line 1"):
        SwarmFleet(tmp_path, tmp_path, PORTS, revive=False)


@pytest.mark.parametrize("usual", ["AMQTT_PORT", "PAGE_PORT"])
def test_other_ports_are_chosen_if_a_usual_one_is_taken(monkeypatch, usual):
    monkeypatch.setattr(layout, "first_port", lambda *_: PORT)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr(layout, usual, taken.getsockname()[1] - 4)
        assert choose_ports(None)["r1"] == (PORT, PORT + 5, PORT + 100)


@pytest.mark.slow
async def test_agent_that_fails_is_quoted(tmp_path):
    shutil.copy(FOLDER / "agent.py", tmp_path)
    script = tmp_path / "agent.py"
    script.write_text("import numpi\n" + script.read_text())
    with pytest.raises(
        AgentExitedError, match="for r1: ModuleNotFoundError: No module named 'numpi'"
    ):
        await Agents(script, tmp_path, {"r1": PORTS["r1"]}).run()


def is_alive(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 0), (signal.SIGKILL, -9)])
def test_no_process_outlives_the_demo(tmp_path, number, status):
    with calm_swarm(tmp_path) as (demo, _):
        children = psutil.Process(demo.pid).children(recursive=True)
        assert len(children) >= 2 * len(ROVERS)
        demo.send_signal(number)
        assert demo.wait() == status
        assert demo.stderr.read() == ""
    poll_until(lambda: list(filter(is_alive, children)), lambda alive: not alive)
