"""Runs `flockmq demo swarm` without faults, and `flockmq swarm run`."""

import contextlib
import os
import subprocess

import psutil

from flockmq_agent.apps.demo.ports import TLS_PORT_OFFSET
from tests.support.ports import free_ports
from tests.support.program import running


@contextlib.contextmanager
def calm_swarm(folder):
    """Yield the demo's process and the port of r1's amqtt, once the rovers drive."""
    port = free_ports(10, beside=TLS_PORT_OFFSET)
    arguments = "demo", "swarm", "--calm", "--seconds", 900, "--port", port
    environment = os.environ | {"TMPDIR": str(folder)}
    with running(*arguments, stdin=subprocess.DEVNULL, env=environment) as process:
        assert any("Five rovers drive" in line for line in process.stdout), process.stderr.read()
        yield process, port


class Terminal:
    """The output of `flockmq swarm run`."""

    def __init__(self, process, port):
        self.process, self.port = process, port

    def read(self, *texts):
        """Read until all texts have appeared, in any order, and return what was read."""
        output = ""
        while not all(text in output for text in texts):
            line = self.process.stdout.readline()
            assert line, output + self.process.stderr.read()
            print(line, end="")  # noqa: T201 - pytest shows it if the test fails
            output += line
        return output


@contextlib.contextmanager
def own_swarm(folder, *options):
    """Run a swarm's folder from the folder above it, and yield its `Terminal`."""
    port = free_ports(10, beside=TLS_PORT_OFFSET)
    arguments = "swarm", "run", folder.name, "--port", port, *options
    environment = os.environ | {"TMPDIR": str(folder.parent)}
    with running(*arguments, cwd=folder.parent, env=environment) as process:
        yield Terminal(process, port)


def is_alive(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False
