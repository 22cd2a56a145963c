"""The README's robot works as printed, and its other commands are those that other tests run.

test_demo_doc.py runs the commands that watch the demo.
"""

import re
import shutil

import pytest

from tests.project.docs.pages import blocks, commands, running_on, section
from tests.support.networks import two_machines
from tests.support.paths import ROOT
from tests.support.program import poll_until

ROBOT = "Your own robot"


def lines(heading):
    return [line for block in blocks("README.md", heading) for line in block.lines]


def test_every_command_belongs_to_a_tested_section():
    compose, pi = lines("A fleet in Docker Compose"), lines("A Raspberry Pi with a Coral")
    assert set(compose) <= set(commands("docs/docker.md"))
    assert all(line in (ROOT / "docs/raspberry-pi.md").read_text() for line in pi)
    tested = {*compose, *pi, *lines("Watch it with mosquitto_sub"), *lines(ROBOT)}
    others = [line.split()[:2] for line in commands("README.md") if line not in tested]
    assert others == [["make", "demo"], ["make", "test"]]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
def test_robot_changes_its_speed_and_has_a_page(tmp_path):
    _install, config, run, stand_ins = blocks("README.md", ROBOT)
    (page,) = re.findall(r"http://\S+", section("README.md", ROBOT))
    with two_machines(tmp_path) as (robot, _):
        (robot.folder / "device.toml").write_text(config.text)
        (robot.folder / "terminal").write_text(stand_ins.text)
        # `timeout` passes the final signal on to the jobs in the background.
        with (
            running_on(robot, run.text.strip()),
            running_on(robot, "timeout 300 bash terminal") as shown,
        ):
            poll_until(shown, lambda text: re.search(r"(?s)1\.5\n.*0\.[3-9].*0\.0\n", text))
            robot.shell(f"python -c \"import urllib.request as r; r.urlopen('{page}')\"")
