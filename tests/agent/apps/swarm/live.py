"""Runs `flockmq demo swarm` without faults."""

import contextlib
import os
import subprocess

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
