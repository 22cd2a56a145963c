"""The commands of docs/guide/debugging.md run as printed, but for the ports, and the index of warnings is real."""

import re
import shlex
import shutil
import subprocess

import pytest

from flockmq.cli.apps.swarm.layout import AMQTT_PORT
from tests.cli.apps.swarm.live import calm_swarm
from tests.project.docs.pages import commands
from tests.support.paths import ROOT
from tests.support.program import output_of, poll_until
from tools.upgrade_notes import is_said

PAGE = "docs/guide/debugging.md"
SENT = {
    "obstacle/Granite_1/report": '{"kind": "rock", "x_m": 2, "y_m": 1}',
    "set/tasks/add": "survey",
    "count/samples/add": "a few",
}
EXPECTED = [
    "r1 of site swarm",
    "flock/v1/swarm/model/drive ",
    '{"device":"r1","site":"swarm"',
    "/heartbeat/r5 ",
    '/status/r5 {"state":"up"',
    '/link/r1/r2 {"state":"up"',
    '"r5/driver":"up"',
    "obstacle/Granite_1/report ",
    '{"kind":"rock","state":"present","x_m":2.0,"y_m":1.0,',
    '"obstacle":"Granite_1"',
    '"payload":"a few"',
    'catch-up {"state":"caught_up"',
    'set/tasks ["survey"]',
    "rock Granite_1",
    '"name":"drive","version":"1"',
    '"state":"active"',
    "/sensor/r1/pose ",
    '/inference/r1/drive {"name":"drive","version":"1","outputs":{"speed":',
    '"rock_m":{"shape":[1,1],"columns":["floor/map/nearest.rock.distance_m"],"rows":[[',
    "gets it",
]
"""What each command of the page must print, in their order."""


@pytest.mark.long
def test_index_quotes_messages_of_the_code():
    index = (ROOT / "docs/reference/warnings.md").read_text()
    quoted = re.findall(r'(?m)^\| "(.*?)" \|', index)
    assert len(quoted) >= 20
    assert [each for each in quoted if not is_said([one.strip() for one in each.split("…")])] == []


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients")
def test_commands_work_as_printed(tmp_path):
    def send():
        for topic, payload in SENT.items():
            words = "-p", str(port), "-q", "1", "-t", f"local/flockmq/{topic}", "-m", payload
            subprocess.run(["mosquitto_pub", *words], check=True)

    def output_with(text, words):
        if words[0] == "flockmq":
            return poll_until(lambda: output_of(*words[1:]), lambda shown: text in shown)
        log = tmp_path / "printed"
        with log.open("w") as file, subprocess.Popen(words, stdout=file) as subscriber:
            try:
                return poll_until(lambda: send() or log.read_text(), lambda shown: text in shown)
            finally:
                subscriber.kill()

    def words_of(line):
        moved = re.sub(r"\b190\d\b", lambda each: str(int(each[0]) - AMQTT_PORT + port), line)
        return shlex.split(moved, comments=True)

    with calm_swarm(tmp_path) as (_, port):
        for line, text in zip(commands(PAGE), EXPECTED, strict=True):
            output_with(text, words_of(line))
        (overview,) = commands(PAGE, "What is going on?")
        words = [*words_of(overview), "-W", "6"]  # each frequent topic has a message within 5 s
        shown = subprocess.run(words, capture_output=True, text=True, check=False).stdout
    classes = set(re.findall(r"(?m)^flock/v1/swarm/([\w-]+)/", shown))
    the_go = {"setting", "unconfirmed-setting"}
    assert classes == {"count", "model", "model-status", "obstacle", "status", "task"} | the_go
