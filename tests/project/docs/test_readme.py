"""The README's subscription and agent are run as printed, but for the port. Other tests run its other commands."""

import ast
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from flockmq.cli.apps.swarm.layout import AMQTT_PORT
from tests.cli.apps.swarm.live import calm_swarm
from tests.project.docs.pages import blocks, commands
from tests.support.paths import ROOT
from tests.support.program import poll_until, started
from tests.support.waiting import DEADLINE_S

PAGE = "README.md"


def block(language):
    return [each.text for each in blocks(PAGE) if each.language == language][-1]


def test_first_agent_is_that_of_the_template():
    first, _ = (each.text for each in blocks(PAGE) if each.language == "python")
    assert first == (ROOT / "deploy/swarm/agent.py").read_text()


def test_every_command_is_tested():
    pages = "docs/guide/swarm.md", "docs/features/swarm-in-compose.md", "docs/guide/boards.md"
    tested = {line for page in pages for line in commands(page)}
    others = [line.split()[:2] for line in commands(PAGE) if line not in tested]
    assert others == [["git", "clone"], ["make", "demo"], ["make", "test"], ["mosquitto_sub", "-p"]]
    assert "flockmq demo swarm $(OPTIONS)" in (ROOT / "Makefile").read_text()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="no mosquitto-clients")
def test_subscription_and_agent_work_as_printed(tmp_path):
    def at_last_rover(topic):
        command = ["mosquitto_sub", "-p", str(port + 4), "-C", "1", "-t", f"local/flockmq/{topic}"]
        return subprocess.check_output(command, text=True, timeout=DEADLINE_S)

    with calm_swarm(tmp_path) as (_, port):
        subscription = commands(PAGE, "Quick start")[-1].replace(str(AMQTT_PORT), str(port))
        # An ellipsis stands for further fields, and the time is that of one run.
        patterns = (re.escape(line).replace("…", ".*") for line in block("text").splitlines())
        unseen = {re.sub(r"\d{13}|(?<=obstacle/r)\d", r"\\d+", each) for each in patterns}
        with started(shlex.split(subscription)) as subscriber:
            while unseen:
                line = subscriber.stdout.readline().strip()
                assert line, unseen
                unseen = {each for each in unseen if not re.fullmatch(each, line)}

        script = tmp_path / "scout.py"
        script.write_text(block("python").replace(str(AMQTT_PORT), str(port)))
        printed = subprocess.check_output([sys.executable, script], text=True, timeout=DEADLINE_S)
        assert ast.literal_eval(printed).keys() == {"speed", "done"}
        poll_until(lambda: at_last_rover("obstacles"), lambda text: '"id":"granite"' in text)
        poll_until(lambda: at_last_rover("set/tasks"), '["survey"]\n'.__eq__)
        poll_until(lambda: at_last_rover("agents"), lambda text: "scout" not in text)
