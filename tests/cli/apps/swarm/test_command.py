"""The swarm's processes, settings and ports. tests/project/docs/guide/test_demo.py runs its whole story."""

import shutil
import signal
import socket

import psutil
import pytest
import yaml

from flockmq.cli.apps.demo.ports import PORT
from flockmq.cli.apps.swarm import layout
from flockmq.cli.apps.swarm.fleet import SwarmFleet
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.layout import ROVERS, Ports, choose_ports, dials
from flockmq.cli.apps.swarm.template import find_template
from flockmq_agent.core.config.device_config import load
from tests.cli.apps.swarm.live import calm_swarm, is_alive
from tests.project.docs.pages import append
from tests.support.paths import ROOT
from tests.support.program import poll_until

FOLDER = ROOT / "deploy" / "swarm"
PORTS = {rover: Ports(1 + at, 11 + at, 21 + at) for at, rover in enumerate(ROVERS)}


def test_folder_links_and_ports_are_those_of_compose():
    assert find_template() == FOLDER
    services = yaml.safe_load((FOLDER / "docker-compose.yml").read_text())["services"]
    assert {rover: tuple(services[rover]["command"][1:]) for rover in ROVERS} == dials(ROVERS)
    assert tuple(rover for rover in ROVERS if "west" in services[rover]["networks"]) == layout.WEST
    forwarded = services["relay"]["command"].split()
    assert {f"{layout.AMQTT_PORT}=/run/amqtt/r1", f"{layout.PAGE_PORT}=r1:8080"} <= {*forwarded}


def test_devices_get_all_settings_of_a_changed_file_and_listen_only_on_loopback(tmp_path):
    added = '\n[[rule]]\nname = "door"\nwhen = "count/Tür"\nabove = 2.5\n'
    folder = shutil.copytree(FOLDER, tmp_path / "folder")
    append(
        folder / "rover.toml",
        added + '[discovery]\nmdns = true\n[[neighbour]]\nname = "r1"\nhost = "::1"',
    )
    fleet = SwarmFleet(tmp_path, SwarmFolder(folder), PORTS, revive=False)
    assert fleet.left_out == ["neighbour", "discovery"]
    config = load(tmp_path / "r3.toml")
    assert (config.rule[0].when, config.rule[0].above) == ("count/Tür", 2.5)
    assert not config.discovery.mdns
    assert {neighbour.host for neighbour in config.neighbour} == {"127.0.0.1"}
    assert {config.broker.host, config.http.host, config.tls.host} == {"127.0.0.1"}
    assert (config.amqtt.port, config.amqtt.guarded) == (3, True)


def test_many_rovers_have_different_ports(monkeypatch):
    monkeypatch.setattr(layout, "first_port", lambda *_: PORT)
    ports = choose_ports(layout.name_rovers(32), PORT)
    assert len(set().union(*ports.values())) == 3 * 32


@pytest.mark.parametrize("usual", ["AMQTT_PORT", "PAGE_PORT"])
def test_other_ports_are_chosen_if_a_usual_one_is_taken(monkeypatch, usual):
    monkeypatch.setattr(layout, "first_port", lambda *_: PORT)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr(layout, usual, taken.getsockname()[1] - 4)
        assert choose_ports(ROVERS, None)["r1"] == (PORT, PORT + 5, PORT + 100)


@pytest.mark.long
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
