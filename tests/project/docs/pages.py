"""Reads sections and code blocks of the manual, and runs their commands on machines of tests/support/networks.py."""

import contextlib
import re
import subprocess
from typing import NamedTuple

from tests.support.paths import ROOT
from tests.support.program import poll_until

ACTIVATE = ". .venv/bin/activate"
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


class Block(NamedTuple):
    """What stands between two fences."""

    language: str
    text: str

    @property
    def lines(self):
        return [line for line in self.text.splitlines() if line != ACTIVATE]


def section(page, heading):
    """Return the text below a heading, up to the next heading of any level."""
    _, below = re.split(rf"(?m)^##+ {re.escape(heading)}\n", (ROOT / page).read_text())
    return re.split(r"(?m)^##+ ", below)[0]


def blocks(page, heading=None):
    """Return the code blocks of a page, or of one section."""
    text = section(page, heading) if heading else (ROOT / page).read_text()
    return [Block(*each) for each in FENCED.findall(text)]


def commands(page, heading=None):
    """Return the shell commands of a page, or of one section."""
    found = blocks(page, heading)
    return [line for block in found if block.language == "sh" for line in block.lines]


def save_files(page, machine):
    """Save each block under the name in its first line."""
    for block in blocks(page):
        if name := re.match(r"# (\w+\.\w+)\n", block.text):
            (machine.folder / name[1]).write_text(block.text)


def edit(path, old, new):
    """Replace a text that the file must have."""
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def append(path, text):
    path.write_text(f"{path.read_text()}\n{text}")


def export(machine, line):
    """Let a line `export NAME=VALUE` hold for all later commands."""
    name, value = line.removeprefix("export ").split("=")
    machine.options["env"][name] = value


def topic_page(row):
    """Return the page of the manual that describes a row of the topic contract."""
    if row.name in {"tracks", "landmark", "floor", "commands"}:
        return "docs/reference/robot-topics.md"
    features = {"hourly": "docs/features/hourly-counts.md", "picture": "docs/features/counting.md"}
    return features.get(row.name, "topics.md")


def topic_heading(row):
    """Return the heading for a row of the topic contract."""
    return f"`{row.pattern.removeprefix('flock/v1/{site}/')}`"


@contextlib.contextmanager
def running_on(machine, line):
    """Run a command as in a terminal of its own; yield a function that returns what it has printed."""
    log = machine.folder / (re.sub(r"\W+", "-", line) + ".log")
    with (
        log.open("w") as file,
        subprocess.Popen(machine.command(f"exec {line}"), stdout=file, stderr=file, **machine.options) as process,
    ):  # fmt: skip
        try:
            if line.startswith("flockmq run"):
                poll_until(log.read_text, lambda text: "serves MQTT" in text or process.poll())
                assert process.poll() is None, log.read_text()
            yield log.read_text
        finally:
            process.terminate()


def wait_for(machine, line, text):
    """Repeat a command until it prints a text, and return its output."""
    return poll_until(lambda: machine.shell(line), lambda shown: text in shown)


def invite(inviter, line, guest):
    """Run `flockmq fleet invite`, and on the guest the command that it prints. Return that command."""
    with subprocess.Popen(
        inviter.command(f"exec {line}"), stdout=subprocess.PIPE, text=True, **inviter.options
    ) as inviting:
        inviting.stdout.readline()
        shown = inviting.stdout.readline().strip()
        guest.shell(shown)
        assert inviting.wait() == 0
    return shown
