"""Follows docs/features/swarm-in-compose.md, with a copy of the clone, requirements, a simulator, and real motors.

The test changes only the ports and the project's name, and ends the endless subscriptions. Where the reader waits or
looks at a page, it waits for what the text promises.
"""

import json
import re
import secrets
import subprocess
import urllib.request

import pytest

from tests.project.docs.guide.real_hardware import add_real_hardware
from tests.project.docs.pages import append, commands, edit
from tests.release.clone import copy_clone
from tests.release.docker.fleet import COMMAND_S, remains_of, until, why_docker_is_unusable
from tests.support.paths import ROOT
from tests.support.program import output_of

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]

PAGE = "docs/features/swarm-in-compose.md"
WEST, EAST = ("r1", "r2", "r3"), ("r4", "r5")
BUILD_S = 600
SIMULATOR = """
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["FLOCKMQ_SIMULATOR_PORT"])))
while True:
    server.accept()[0].sendall(b"hello")
"""
GREETING = """
import os, socket
assert socket.create_connection(("127.0.0.1", int(os.environ["FLOCKMQ_SIMULATOR_PORT"]))).recv(5)
"""
"""With this in hardware.py, no agent starts without an answer of the simulator."""


class Reader:
    """Types the page's commands in one folder, and remembers which it has typed."""

    def __init__(self, folder, project):
        self.folder, self.project = folder, project
        self.typed = []
        self.ports = {}

    def shell(self, line, *, check=True, timeout_s=COMMAND_S):
        line = re.sub(r"\bmy-swarm(?=_east|-r\d)", self.project, line)
        line = re.sub(r"(?<=-p )\d+", lambda port: self.published(port[0]), line)
        done = subprocess.run(
            ["sh", "-c", line], stdin=subprocess.DEVNULL, capture_output=True, text=True,
            check=False, timeout=timeout_s, cwd=self.folder,
        )  # fmt: skip
        assert not (check and done.returncode), f"{line}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def published(self, port):
        if port not in self.ports:
            self.ports[port] = self.shell(f"docker compose port relay {port}").split(":")[1]
        return self.ports[port]

    def until(self, look, good, what):
        return until(look, good, what, lambda: self.shell("docker compose logs --tail 20"))

    def type(self, line):
        """Run a command. A subscription is repeated until it prints what its comment says, or else anything."""
        self.typed.append(line)
        command, _, comment = line.partition(" # ")
        if not command.startswith("mosquitto_sub"):
            self.shell(command)
            if command == "docker compose restart":
                self.ports.clear()  # the engine chooses new ones
        elif comment.startswith("prints "):
            self.until(lambda: self.first(command), comment.removeprefix("prints ").__eq__, line)
        else:
            self.until(lambda: self.first(f"{command} -C 1"), bool, line)

    def type_section(self, heading):
        for line in commands(PAGE, heading):
            self.type(line)

    def first(self, subscription):
        return self.shell(f"{subscription} -W 3", check=False)

    def until_at(self, rover, topic, good, what):
        """Wait for a JSON message at a rover's amqtt."""
        subscription = f"mosquitto_sub -p 190{rover[1]} -C 1 -t {topic}"
        self.until(
            lambda: self.first(subscription),
            lambda text: text and good(json.loads(text)),
            f"{rover}: {what}",
        )

    def until_drivers(self, rovers):
        """Wait until these rovers know each other's agents as alive, and no others."""
        wanted = {f"{rover}/driver" for rover in rovers}
        for rover in rovers:
            self.until_at(
                rover,
                "local/flockmq/agents",
                lambda agents: {name for name in agents if agents[name] == "up"} == wanted,
                f"the drivers of {rovers} are alive",
            )

    def until_results(self, version, *, done):
        def fits(result):
            [[speed]], [[is_done]] = result["outputs"]["speed"], result["outputs"]["done"]
            return (result["version"], speed < 1e-6, round(is_done)) == (version, done, done)

        for rover in WEST + EAST:
            topic = f"flock/v1/swarm/inference/{rover}/drive"
            self.until_at(rover, topic, fits, f"version {version} says done={done}")


@pytest.fixture
def reader(tmp_path, monkeypatch):
    """A reader who has created the folder, and started it in Compose."""
    from testcontainers.compose import DockerCompose  # noqa: PLC0415 - slow, and only these tests need it

    if reason := why_docker_is_unusable():
        pytest.skip(reason)
    project = f"swarm-test-{secrets.token_hex(4)}"
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", project)
    monkeypatch.setenv("TESTCONTAINERS_RYUK_DISABLED", "true")
    for name in ("MQTT_PORTS", "PAGE_PORTS"):
        monkeypatch.setenv(name, "")  # the engine chooses free ports

    (create,) = commands("docs/guide/swarm.md", "Create it")
    output_of(*create.split()[1:], cwd=tmp_path)
    enter, start, *_ = commands(PAGE, "Start it")
    reader = Reader(tmp_path / enter.removeprefix("cd "), project)
    copy_clone(tmp_path)
    edit(reader.folder / ".env", str(ROOT), str(tmp_path))
    append(reader.folder / "requirements.txt", "pyserial==3.5")
    append(reader.folder / "hardware.py", "import serial")
    append(reader.folder / "hardware.py", GREETING)
    (reader.folder / "shared_simulator.py").write_text(SIMULATOR)
    add_real_hardware(reader.folder)
    append(reader.folder / "requirements-board.txt", "./only-on-boards.whl")
    reader.shell(start, timeout_s=BUILD_S)
    reader.typed += [enter, start]
    with DockerCompose(reader.folder, wait=False):
        yield reader
    reader.shell(f"docker image rm --no-prune {project}-agent")


def test_folder_without_a_clone_says_how_to_get_the_image(tmp_path, monkeypatch):
    if reason := why_docker_is_unusable():
        pytest.skip(reason)
    monkeypatch.setattr("flockmq.cli.apps.swarm.template.find_clone", lambda: None)
    monkeypatch.delenv("FLOCKMQ_CLONE", raising=False)
    output_of("swarm", "new", tmp_path)
    message = Reader(tmp_path, "").shell("docker compose config 2>&1", check=False)
    assert "Clone the repository of flockmq, and write its path into the file .env" in message


def test_page_works_as_printed(reader):
    reader.until_drivers(WEST + EAST)
    reader.until_results("1", done=False)
    reader.until_at("r5", "local/flockmq/count/sightings", bool, "the agents count rocks")
    for line in commands(PAGE, "Start it")[2:]:
        reader.type(line)

    split, *changes = commands(PAGE, "Split the network")
    reader.type(split)
    reader.until_drivers(WEST)
    reader.until_drivers(EAST)
    for port in re.findall(r"http://127.0.0.1:(81\d+)", (ROOT / PAGE).read_text()):
        address = f"http://127.0.0.1:{reader.published(port)}"
        with urllib.request.urlopen(address, timeout=COMMAND_S) as answer:
            assert b"<html" in answer.read()
    for line in changes:
        reader.type(line)
    reader.until_results("1", done=False)

    reader.type_section("Heal it")
    reader.until_results("1", done=True)
    reader.type_section("Roll out version 2")
    reader.until_results("2", done=False)
    assert "stopped: r1, r2, r3, r4, r5" in reader.shell("docker compose run --rm swarm stop")
    reader.type("docker compose restart")
    reader.typed.pop()
    reader.until_drivers(WEST + EAST)
    reader.until_at(
        "r5", "local/flockmq/stop", lambda causes: "operator" in causes, "the stop holds"
    )
    reader.shell("docker compose run --rm swarm go")
    reader.type_section("Lose an agent")
    reader.until_drivers(("r1", "r3", "r4", "r5"))

    *restart, remove = commands(PAGE, "Restart and remove it")
    for line in restart:
        reader.type(line)
    reader.until_drivers(WEST + EAST)
    reader.until_results("2", done=False)
    reader.type(remove)
    assert remains_of(reader.project) == []
    assert reader.typed == commands(PAGE)
