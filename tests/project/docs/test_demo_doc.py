"""Every command of docs/demo.md, and those of the README for the demo, are run but for ports and running times."""

import json
import re
import shlex
import shutil
import subprocess

import pytest

from flockmq_agent.apps.demo.ports import TLS_PORT_OFFSET
from tests.project.docs.pages import blocks
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import PROGRAM, started

PAGE = (ROOT / "docs" / "demo.md").read_text()
FIRST_PORT = 18_831

pytestmark = [
    pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients"),
]


def test_every_command_is_run():
    blocks = re.findall(r"^```\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    shown = [line for text in blocks for line in text.splitlines()]
    assert sorted(shown) == sorted(
        [HALL_DEMO, *HALL, HALL_CHECK, *LOOKING, FIND, *PROVING, *SERVING]
    )


HALL = [
    "mosquitto_sub -p 18831 -t local/flockmq/floor/hall/objects",
    "mosquitto_sub -p 18831 -t 'robots/+/speed' -v",
    "flockmq stops robot-1 -p 18831",
]
HALL_DEMO = "flockmq demo hall"
HALL_CHECK = f"{HALL_DEMO} --headless --json"
FIND = 'cd "$(ls -dt /tmp/flockmq-demo-*/identity-viewer | head -n 1)"'
LOOKING = [
    "mosquitto_sub -p 18831 -t 'flock/v1/+/obstacle/#' -v",
    "mosquitto_sub -p 18834 -t 'home/#' -v",
    "mosquitto_pub -p 18831 -t home/lamp -m on -q 1",
    "mosquitto_sub -p 18931 --cafile ca.pem --cert own.pem --key own.key -t 'flock/v1/+/status/+' -v",
]
PROVING = ["flockmq demo --headless --seconds 30 --json"]
SERVING = [
    "flockmq broker --port 1883 --name kitchen",
    "flockmq broker --port 1884 --name cellar --neighbour kitchen=127.0.0.1:1883",
    "mosquitto_sub -p 1884 -t 'home/#' -v",
    "mosquitto_pub -p 1883 -t home/lamp -m on -q 1",
]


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
def test_looking_inside_the_demo(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    base = free_ports(5, beside=TLS_PORT_OFFSET)
    ports = {FIRST_PORT + number: base + number for number in (*range(5), TLS_PORT_OFFSET)}
    demo = [*words(PROVING[0], {30: 600}), "--calm", "--speed", "1", "--port", str(base)]
    with started(demo) as process:
        assert any("5 devices are connected" in line for line in process.stdout)
        line = first_line(words(LOOKING[0], ports))
        assert re.match(r"flock/v1/city/obstacle/j-\d-\d/veh\d+ \{\"kind\":\"vehicle\"", line)
        with started(words(LOOKING[1], ports)) as subscriber:
            publisher = [*words(LOOKING[2], ports), "-r"]
            subprocess.run(publisher, check=True)
            assert subscriber.stdout.readline() == "home/lamp on\n"
        (viewer,) = tmp_path.glob("flockmq-demo-*/identity-viewer")
        monkeypatch.chdir(viewer)
        assert first_line(words(LOOKING[3], ports)).startswith("flock/v1/city/status/j-")
        for inline in re.findall(r"`(flockmq (?:world|sub|status|doctor)[^`]*)`", PAGE):
            limit = " -C 1" if " sub " in inline else ""
            shown = subprocess.check_output(words(inline + limit, ports), text=True)
            assert shown.strip()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_step_of_the_hall_happens_and_can_be_watched(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    base = free_ports(6, beside=TLS_PORT_OFFSET)
    ports = {FIRST_PORT: base}
    with started([*words(HALL_CHECK, {}), "--seconds", "8", "--port", str(base)]) as process:
        assert any("Three robots drive" in line for line in process.stdout)
        objects = json.loads(first_line(words(HALL[0], ports)))
        assert {each["kind"] for each in objects} == {"person", "robot"}
        assert re.fullmatch(r"robots/robot-\d/speed [\d.]+\n", first_line(words(HALL[1], ports)))
        assert "robots/robot-1/speed" in first_line(words(HALL[2], ports))
        (watching,) = blocks("README.md", "Watch it with mosquitto_sub")
        for line in watching.lines:
            assert first_line(words(line, ports)).startswith(("flock/v1/hall/", "robots/")), line
        caption = first_line(words("mosquitto_sub -p 18831 -t demo/caption", ports))
        assert json.loads(caption)["command"].startswith(f"mosquitto_sub -p {base} ")
        lines = list(process.stdout)
        assert process.wait() == 0, "".join(lines)
    result = json.loads(lines[-1])
    documented = re.findall(r"^\| `([a-z-]+)` \|", PAGE, re.MULTILINE)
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
