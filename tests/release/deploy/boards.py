"""Boards that boot Debian with systemd, and a laptop, in a network of their own. `tools/boot_board.sh` makes them.

That network reaches no package registry, so a card gets pip's packages beforehand. A card takes minutes to make; with
BOARDS set to a folder, they are kept there for the next run, and parallel tests take turns.
"""

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.release.clone import copy_clone
from tests.support.paths import ROOT
from tests.support.program import poll_until, started

TOOL = ROOT / "tools" / "boot_board.sh"
DEADLINE_S = 240
REQUIREMENT = "pyserial"
"""A package for the agent that flockmq does not need."""
FETCH = f"""set -e
[ -e /usr/share/doc/python3-gpiozero ] ||
  {{ sudo apt-get update -qq; sudo apt-get install -qq --no-install-recommends python3-venv python3-gpiozero; }}
[ -e fetcher ] || python3 -m venv fetcher
(source <(sed '$d' flockmq/deploy/pi/install); constraints_for flockmq) >constraints.txt
cmp -s constraints.txt fetcher/constraints.txt ||
  fetcher/bin/pip download -q -d wheels -c constraints.txt './flockmq[camera]' hatchling {REQUIREMENT}
mv constraints.txt fetcher
"""
OFFLINE = "[global]\nno-index = true\nfind-links = /home/pi/wheels\n"
MARKS = [
    pytest.mark.long,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("systemd-nspawn", "debootstrap", "ip"))),
        reason="needs root, and apt install debootstrap systemd-container iproute2",
    ),
]
"""The marks of every test that boots a board."""


def output_of(command, *, fails=False, **options):
    """Return what a command prints, with its errors."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True, check=False, **options,
    )  # fmt: skip
    assert bool(done.returncode) == fails, f"{command[-1]}: {done.stdout}"
    return done.stdout


class Network:
    """The folder of the cards, and the network between them."""

    def __init__(self, folder):
        self.folder = folder
        self.boards = []

    def command(self, *words):
        return ["env", f"BOARDS={self.folder}", TOOL, *map(str, words)]

    def tool(self, *words, **options):
        return output_of(self.command(*words), **options)

    def on_laptop(self, line):
        """Return the command that runs a line on the laptop, with addresses for the boards' names."""
        for board in self.boards:
            line = line.replace(f"{board.name}.local:", str(board.home))
            line = line.replace(f"{board.name}.local", f"10.77.0.{board.number}")
        prelude = f'PATH={Path(sys.executable).parent}:$PATH; scp() {{ cp "$@"; }}'
        return self.command("beside", 100, "bash", "-c", f"{prelude}; {line}")

    def boot(self, name, suite):
        """Boot a new board, whose user has a clone."""
        self._prepare_card(suite)
        board = Board(self, name, len(self.boards) + 1)
        self.boards.append(board)
        self.tool("copy", suite, name)
        (self.folder / name / "etc/pip.conf").write_text(OFFLINE)
        board.switch_on()
        return board

    def _prepare_card(self, suite):
        if not (self.folder / suite / "home/pi").exists():
            self.tool("make", suite, suite)
        clone = self.folder / suite / "home/pi/flockmq"
        shutil.rmtree(clone, ignore_errors=True)
        copy_clone(clone)
        self.tool("up", suite, 200 + len(self.boards))
        self.tool(
            "online", suite, f"sudo chown -R pi: flockmq; export PYTHONDONTWRITEBYTECODE=1; {FETCH}"
        )
        self.tool("down", suite)


class Board:
    """One board, on which the user `pi` types."""

    def __init__(self, network, name, number):
        self.network, self.name, self.number = network, name, number
        self.card = network.folder / name
        self.home = self.card / "home/pi"

    def switch_on(self):
        self.network.tool("up", self.name, self.number)

    def switch_off(self):
        self.network.tool("down", self.name)

    def shell(self, line, *, fails=False):
        """Run a line in the clone."""
        return self.network.tool("run", self.name, f"cd flockmq && {line}", fails=fails)

    def join(self, laptop, site, swarm):
        """Create a fleet in the laptop's folder, and install this board with a swarm's folder in its home."""
        create = f"flockmq fleet init --site {site} && flockmq fleet issue desk --role operator"
        output_of(self.network.on_laptop(create), cwd=laptop)
        invite = self.network.on_laptop(f"exec flockmq fleet invite {self.name}")
        with started(invite, cwd=laptop) as inviting:
            line = next(line for line in inviting.stdout if " --at " in line)
            invitation = " ".join(line.split()[-3:])  # CODE --at ADDRESS
            self.shell(f"sudo deploy/pi/install --swarm ~/{swarm} --join {invitation}")
            assert inviting.wait(DEADLINE_S) == 0

    def until_printed(self, line, text):
        poll_until(lambda: self.shell(line), lambda printed: text in printed, DEADLINE_S)

    def until_message(self, topic, condition=bool):
        """Wait for a JSON message, and return it."""
        line = f"mosquitto_sub -C 1 -W 5 -t '{topic}'"
        return poll_until(lambda: json.loads(self.shell(line)), condition, DEADLINE_S)


@contextlib.contextmanager
def board_network():
    """Yield a network, and afterwards shut its boards down and delete them."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as temporary:  # sudo does not work in /dev/shm
        network = Network(Path(os.environ.get("BOARDS", temporary)))
        network.folder.mkdir(parents=True, exist_ok=True)
        with (network.folder / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                yield network
            finally:
                network.tool("clean")
                for board in network.boards:
                    shutil.rmtree(network.folder / board.name)
