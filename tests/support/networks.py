"""Machines with a network and a folder of their own, connected by a cable: network namespaces of Linux.

A program there finds every port free, and reaches only these machines.
"""

import contextlib
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.program import PROGRAM
from tests.support.waiting import DEADLINE_S

AS_ROOT = [] if os.geteuid() == 0 else ["--map-root-user"]
HOLD = "ip link set lo up && echo up && exec sleep infinity"


class Machine:
    """One of them; `flockmq` and `python` are in its path."""

    def __init__(self, folder, holder):
        self.folder = folder
        user = [] if os.geteuid() == 0 else ["--user", "--preserve-credentials"]
        self.enter = ["nsenter", "--target", str(holder), "--net", *user, "--"]
        (folder / "bin").mkdir(parents=True)
        for name, words in {"flockmq": PROGRAM, "python": [sys.executable]}.items():
            program = folder / "bin" / name
            program.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            program.chmod(0o755)
        self.options = {
            "cwd": folder,
            "env": {**os.environ, "PATH": f"{folder}/bin:{os.environ['PATH']}"},
        }

    def command(self, line):
        """Return the words that run a line as a shell would there."""
        return [*self.enter, "bash", "-ec", line]

    def shell(self, line):
        """Run a line until it ends, and return its output."""
        done = subprocess.run(
            self.command(line), capture_output=True, text=True, timeout=DEADLINE_S, check=False, **self.options
        )  # fmt: skip
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout


@contextlib.contextmanager
def _holding(command):
    """Keep a network namespace as long as the context lasts; yield the process in it."""
    with subprocess.Popen(
        [*command, "sh", "-c", HOLD], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as holder:
        try:
            if holder.stdout.readline() != "up\n":
                pytest.skip("this machine does not let tests make networks")
            yield holder.pid
        finally:
            holder.terminate()


@contextlib.contextmanager
def two_machines(folder: Path):
    """Yield two machines; skips the test where that is not allowed."""
    with _holding(["unshare", *AS_ROOT, "--net"]) as first_holder:
        first = Machine(folder / "first", first_holder)
        with _holding([*first.enter, "unshare", "--net"]) as second_holder:
            second = Machine(folder / "second", second_holder)
            first.shell(f"ip link add cable type veth peer name cable netns {second_holder}")
            _give_addresses((first, second))
            yield first, second


@contextlib.contextmanager
def switched_machines(folder: Path, names):
    """Yield machines by name. The first one is also the switch between them."""
    with contextlib.ExitStack() as held:
        holder = held.enter_context(_holding(["unshare", *AS_ROOT, "--net"]))
        first = Machine(folder / names[0], holder)
        first.shell("ip link add cable type bridge mcast_snooping 0")
        machines = {names[0]: first}
        for name in names[1:]:
            holder = held.enter_context(_holding([*first.enter, "unshare", "--net"]))
            machines[name] = Machine(folder / name, holder)
            first.shell(f"ip link add to-{name} type veth peer name cable netns {holder}")
            first.shell(f"ip link set to-{name} master cable up")
        _give_addresses(machines.values())
        yield machines


def _give_addresses(machines):
    for number, machine in enumerate(machines, 1):
        machine.shell(f"ip addr add 10.0.0.{number}/24 dev cable; ip link set cable up")
