"""What the README shows is pasted in its order: on two machines that only have a cable, then part by part on one."""

import contextlib
import re
import shutil
import subprocess
from typing import NamedTuple

import pytest

from tests.agent.sensors.camera.detection_graphs import yolox
from tests.support.networks import two_machines
from tests.support.paths import ROOT
from tests.support.program import poll_until

README = (ROOT / "README.md").read_text()
ACTIVATE = ". .venv/bin/activate"
DOWNLOADS = ("pip install ", "wget ")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2"),
]


class Block(NamedTuple):
    """What stands between two fences."""

    language: str
    text: str

    @property
    def lines(self):
        return [line for line in self.text.splitlines() if line != ACTIVATE]


def blocks(heading):
    """The code blocks of a section, with those of its parts."""
    level = heading.partition(" ")[0]
    section = README.partition(f"{heading}\n")[2]
    section = re.split(rf"^#{{1,{len(level)}}} ", section, maxsplit=1, flags=re.MULTILINE)[0]
    found = re.findall(r"^```(\w*)\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)
    return [Block(*each) for each in found]


@contextlib.contextmanager
def running_on(machine):
    """Run the device of a machine until the context ends."""
    log = machine.folder / "log"
    with (
        log.open("w") as file,
        subprocess.Popen(machine.command("exec flockmq run"), stderr=file, **machine.options) as device,
    ):  # fmt: skip
        try:
            poll_until(log.read_text, lambda text: "serves MQTT" in text or device.poll())
            assert device.poll() is None, log.read_text()
            yield
        finally:
            device.terminate()


def test_two_machines_are_one_after_five_commands(tmp_path):
    install, create, enroll, run, hear, publish = blocks("## Two machines")
    assert install.text.endswith(f"make install && {ACTIVATE}\n")
    assert run.lines == ["flockmq run"]
    assert sum(len(block.lines) for block in (install, create, enroll, run)) == 5
    init, invite = create.lines
    with two_machines(tmp_path) as (kitchen, cellar):
        kitchen.shell(init)
        with subprocess.Popen(
            kitchen.command(f"exec {invite}"), stdout=subprocess.PIPE, text=True, **kitchen.options
        ) as inviting:
            inviting.stdout.readline()
            shown = inviting.stdout.readline().strip()
            pattern = re.sub(r"[A-Z2-7]{5}", "[A-Z2-7]{5}", re.escape(enroll.lines[0]))
            assert re.fullmatch(pattern.replace(r"192\.0\.2\.5", r"10\.0\.0\.1"), shown)
            cellar.shell(shown)
            assert inviting.wait() == 0
        with running_on(kitchen), running_on(cellar):
            (said,) = publish.lines
            kitchen.shell(said)
            assert "home/lamp" in cellar.shell(f"{hear.lines[0]} -C 1")
        with running_on(kitchen), running_on(cellar):
            assert "home/lamp retained on" in cellar.shell(f"{hear.lines[0]} -C 1")
            cellar.shell("flockmq pub home/door open --retain")
            assert "home/door" in kitchen.shell("flockmq sub home/door -C 1")
            wait_for(kitchen, "flockmq status | grep '^cellar '", "up")


def wait_for(machine, line, text):
    """Repeat a command until it shows a text."""
    poll_until(lambda: machine.shell(line), lambda shown: text in shown)


def test_parts_of_a_device_work_in_their_order(tmp_path):
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    assert cv2
    from tests.agent.sensors.camera.figures import film  # noqa: PLC0415 - it needs OpenCV

    said = []
    with two_machines(tmp_path) as (kitchen, _), contextlib.ExitStack() as stack:
        film(kitchen.folder / "door.mp4", [None] * 600, codec="mp4v")
        (kitchen.folder / "yolox_nano.onnx").write_bytes(yolox())
        (kitchen.folder / "coco.names").write_text("person\ncar\ndog")
        (kitchen.folder / "tests").symlink_to(ROOT / "tests")
        kitchen.shell(blocks("## Two machines")[1].lines[0])
        config = kitchen.folder / "device.toml"
        for block in blocks("## What a device can do"):
            if block.language == "toml":
                text = block.text.replace("source = 0 ", 'source = "door.mp4" ')
                config.write_text(f"{config.read_text()}\n{text}")
                stack.close()
                stack.enter_context(running_on(kitchen))
            for line in block.lines if not block.language else ():
                if line == "flockmq status --world":
                    shows = "comfort 1  kitchen" if "[model]" in config.read_text() else "co2_ppm"
                    wait_for(kitchen, line, shows)
                elif "/door'" in line:
                    wait_for(kitchen, line, '"person":1')
                elif not line.startswith(DOWNLOADS):
                    said.append(kitchen.shell(line))
    told = "".join(said)
    assert "home/fan/set ON" in re.sub(" retained", "", told)
