"""Runs `flockmq demo swarm` without faults, `flockmq swarm run`, and a folder's agent alone."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys

import psutil

from flockmq.cli.apps.demo.ports import TLS_PORT_OFFSET
from flockmq.testing import until
from tests.support.ports import free_ports
from tests.support.program import running
from tests.support.waiting import DEADLINE_S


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


def rover_without_model(parent):
    """Return the configuration of a rover `r1` whose model `drive` has no version yet."""
    (folder := parent / "empty-swarm").mkdir()
    (folder / "rover.toml").write_text('[model]\nname = "drive"\ninputs.tasks = "set/tasks/size"\n')
    return {"device": "r1", "swarm": str(folder)}


class RunningAgent:
    """A folder's agent at the device of `rover_without_model`. The test plays the model."""

    def __init__(self, folder, device, env=None, stdout=None, launcher=()):
        self._device = device
        self._log = folder / "agent.log"
        self._read_chars = 0
        command = [*launcher, sys.executable, "-uB", "agent.py", "r1", str(device.port)]
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                command,
                cwd=folder,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=stdout or log,
                stderr=log,
            )

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.process.kill()
        self.process.wait()
        print(self.output)  # noqa: T201 - pytest shows it if the test fails

    @property
    def output(self):
        return self._log.read_text()

    async def read(self, text):
        """Wait for a text after that of the previous call."""
        await until(lambda: text in self.output[self._read_chars :], text, timeout=DEADLINE_S)
        self._read_chars = self.output.index(text, self._read_chars) + len(text)

    async def give(self, speed):
        result = json.dumps({"outputs": {"speed": [[speed]]}})
        await self._device.node.publish("flock/v1/home/inference/r1/drive", result.encode())

    async def drive_until(self, speed, text):
        """Give ten results a second, as a model does, until a text appears."""
        reading = asyncio.create_task(self.read(text))
        while not reading.done():
            await self.give(speed)
            await asyncio.wait([reading], timeout=0.1)
        await reading

    async def status(self):
        return await asyncio.to_thread(self.process.wait, DEADLINE_S)


def is_alive(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False
