"""`deploy/pi/install` in a fresh Debian, where systemctl does nothing and the test starts the device.

`tools/check_pi_install.sh` runs this on arm64, with FLOCKMQ_PI_IMAGE.
"""

import os
import re
import shlex
import subprocess
import time

import pytest

from tests.release.docker.fleet import ROOT, why_docker_is_unusable

pytestmark = [pytest.mark.docker, pytest.mark.long, pytest.mark.timeout(1800)]

IMAGE = os.environ.get("FLOCKMQ_PI_IMAGE", "python:3.11-slim-bookworm")
INSTALL = "/src/deploy/pi/install"
PROGRAM = "/opt/flockmq/bin/flockmq"
STATE = "/var/lib/flockmq"
DEADLINE_S = 120
"""Limit for the start of a device, which takes two seconds, and under qemu twenty."""
TRACES = re.compile(r"/etc/\w+-|/tmp/.*|/var/(lib/(apt|dpkg)|cache|log)/.*|.*/EXTERNALLY-MANAGED")
"""What Debian's own commands leave: previous lists of users, logs, and files of packages that they upgrade."""


class Container:
    """A container with a checkout in /src."""

    def __init__(self):
        volume = "--volume", f"{ROOT}:/src:ro"
        command = ["docker", "run", "--detach", "--init", *volume, IMAGE, "sleep", "infinity"]
        self.name = _output(command).strip()

    def run(self, line, *options):
        """Run a shell command, and return its output."""
        return _output(["docker", "exec", *options, self.name, "sh", "-ec", line])

    def start_device(self):
        """Start the command of the service, and wait until the device serves."""
        unit = self.run("cat /etc/systemd/system/flockmq.service")
        (command,) = re.findall("^ExecStart=(.*)$", unit, re.MULTILINE)
        line = f"echo $$ >/tmp/device; exec {command} >>/tmp/log 2>&1"
        self.run(line, "--detach", "--user", "flockmq", "--workdir", STATE)
        end = time.monotonic() + DEADLINE_S
        while "serves MQTT" not in self.run("cat /tmp/log || true"):
            assert time.monotonic() < end, self.run("cat /tmp/log")
            time.sleep(0.2)

    def stop_device(self):
        """Stop the device as systemd does."""
        self.run(
            "kill $(cat /tmp/device); while [ -e /proc/$(cat /tmp/device) ]; do sleep 0.1; done; rm /tmp/log"
        )

    def added(self):
        """Return the files that the image does not have."""
        changed = _output(["docker", "diff", self.name]).splitlines()
        added = {path for kind, path in map(str.split, changed) if kind == "A"}
        return {path for path in added if not TRACES.fullmatch(path)}


def _output(command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{shlex.join(command)}: {done.stdout}{done.stderr}"
    return done.stdout


@pytest.fixture
def container():
    reason = why_docker_is_unusable()
    if reason is not None:
        pytest.skip(reason)
    container = Container()
    yield container
    _output(["docker", "rm", "--force", container.name])


def test_device_runs_and_keeps_its_state_when_upgraded(container):
    container.run(
        "printf '#!/bin/sh\\n' >/usr/local/bin/systemctl; chmod 755 /usr/local/bin/systemctl"
    )
    before = container.added()

    told = container.run(INSTALL)
    assert "TFLite runtime: ai_edge_litert" in told
    assert "ONNX Runtime is installed" in told
    assert "still needs an identity and device.toml" in told
    container.run(f"echo 'device = \"lot-1\"' >{STATE}/device.toml", "--user", "flockmq")
    container.start_device()
    container.run(f"{PROGRAM} pub --retain home/lamp on")
    container.stop_device()

    assert "installed" in container.run(INSTALL)
    container.start_device()
    assert "on" in container.run(f"{PROGRAM} sub --count 1 home/lamp")
    container.stop_device()

    container.run(f"{INSTALL} --remove --yes")
    assert container.added() == before
    assert "flockmq" not in container.run("cat /etc/passwd /etc/group /etc/shadow")
