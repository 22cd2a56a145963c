"""The demos and the two brokers of docs/guide/try.md and map.md are run as printed, but for ports and running times."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess

import pytest

from flockmq.cli.apps.demo.ports import AMQTT_PORT_OFFSET, TLS_PORT_OFFSET
from tests.project.docs.pages import commands, section
from tests.support.core_alone import delete_optional_features
from tests.support.ports import free_ports
from tests.support.program import OWN_CPU_SHARE, PROGRAM, started
from tests.support.waiting import DEADLINE_S

PAGE, HALL_PAGE = "docs/guide/try.md", "docs/guide/map.md"
FIRST_PORT = 18_831

pytestmark = [
    pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients"),
]


_, SWARM_CHECK = commands(PAGE, "The demo")
_, *HALL, HALL_CHECK = commands(HALL_PAGE, "The demo")
SERVING = commands(PAGE, "Two brokers")


def words(command, ports):
    """A command's words, with the page's ports replaced."""
    for old, new in ports.items():
        command = command.replace(str(old), str(new))
    found = shlex.split(command, comments=True)
    if found[0] == "flockmq":
        return [*PROGRAM, *found[1:]]
    return found


def first_line(arguments):
    with started(arguments) as process:
        return process.stdout.readline()


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("installed", [pytest.param("all", marks=pytest.mark.long), "core"])
def test_every_step_of_the_swarm_happens_and_each_printed_command_shows_messages(
    tmp_path, monkeypatch, installed
):
    if installed == "core":
        delete_optional_features(tmp_path, monkeypatch)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    base = free_ports(10, beside=TLS_PORT_OFFSET)
    lines, subscribers = [], []
    with contextlib.ExitStack() as stack:
        process = stack.enter_context(started([*words(SWARM_CHECK, {}), "--port", str(base)]))
        for line in process.stdout:
            lines.append(line)
            if command := line.partition("$ ")[2]:
                subscribers.append(stack.enter_context(started([*words(command, {}), "-C", "1"])))
        assert process.wait() == 0, "".join(lines) + process.stderr.read()
        assert subscribers
        for each in subscribers:
            assert each.wait(DEADLINE_S) == 0, each.args
            assert re.fullmatch(r"(flock/v1/swarm|local/flockmq)/\S+ .+\n", each.stdout.read()), (
                each.args
            )
    happened = [step["name"] for step in json.loads(lines[-1])["steps"] if step["happened"]]
    assert happened == re.findall(r"`([a-z]+(?:-[a-z]+)+)`", section(PAGE, "The demo"))
    assert not list(tmp_path.glob("flockmq-demo-*"))


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.demo
def test_every_step_of_the_hall_happens_and_can_be_watched(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    base = free_ports(10, beside=TLS_PORT_OFFSET)
    ports = {FIRST_PORT: base}
    command = [*words(HALL_CHECK, {}), "--seconds", "8", "--port", str(base)]
    with started(command, **OWN_CPU_SHARE) as process:
        assert any("Three robots drive" in line for line in process.stdout)
        objects = json.loads(first_line(words(HALL[1], ports)))
        assert {each["kind"] for each in objects} == {"person", "robot"}
        assert re.fullmatch(r"robots/robot-\d/speed [\d.]+\n", first_line(words(HALL[0], ports)))
        assert "robots/robot-1/speed" in first_line(words(HALL[2], ports))
        at_amqtt = f"mosquitto_sub -p {base + AMQTT_PORT_OFFSET} -v -t robots/+/speed"
        assert first_line(words(at_amqtt, {})).startswith("robots/")
        caption = first_line(words("mosquitto_sub -p 18831 -t demo/caption", ports))
        assert json.loads(caption)["command"].startswith(f"mosquitto_sub -p {base} ")
        lines = list(process.stdout)
        assert process.wait() == 0, "".join(lines)
    result = json.loads(lines[-1])
    documented = re.findall(r"^\| `([a-z-]+)` \|", section(HALL_PAGE, "The demo"), re.MULTILINE)
    assert [step["name"] for step in result["steps"] if step["happened"]] == documented
    assert result["limited"]["watched-ground"] > 0 < result["judged"]
    assert result["with_sharing"]["driven_m"] > 0 < result["without_sharing"]["driven_m"]
    assert not list(tmp_path.glob("flockmq-demo-*"))


def test_two_brokers_are_one():
    base = free_ports(2)
    ports = {1883: base, 1884: base + 1}
    with started(words(SERVING[0], ports)) as kitchen, started(words(SERVING[1], ports)) as cellar:
        assert "kitchen serves MQTT" in kitchen.stdout.readline()
        assert "cellar serves MQTT" in cellar.stdout.readline()
        publisher = [*words(SERVING[3], ports), "-r"]
        subprocess.run(publisher, check=True)
        assert first_line(words(SERVING[2], ports)) == "home/lamp on\n"
