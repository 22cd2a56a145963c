"""Starts the fleet of deploy/compose/ for tests, runs documented commands in it, and waits for conditions."""

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from flockmq.cli.apps.city.plan import DEVICES
from tests.support.paths import ROOT

FOLDER = ROOT / "deploy" / "compose"
DEADLINE_S = 120.0
"""Limit for a condition that takes a second on an idle machine."""
COMMAND_S = 120.0
POLL_S = 0.5
"""Each look starts a program in a container, which takes the engine a tenth of a second."""


def why_docker_is_unusable():
    """Return why Docker cannot be used here, or None if it can."""
    if shutil.which("docker") is None:
        return "there is no docker program here"
    for command in (["docker", "info"], ["docker", "compose", "version"]):
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
        if done.returncode:
            return f"{shlex.join(command)}: {(done.stderr or done.stdout).strip()[:200]}"
    return None


def until(look, good, what, logs):
    """Call `look` until `good` accepts its result, and return that. A failure shows what `logs` returns."""
    end = time.monotonic() + DEADLINE_S
    while not good(seen := look()):
        if time.monotonic() > end:
            pytest.fail(f"not within {DEADLINE_S:.0f} s: {what}; last: {seen}\n{logs()}")
        time.sleep(POLL_S)
    return seen


class ComposeFleet:
    """A running Compose project."""

    def __init__(self, compose):
        self.compose = compose

    def run(self, line, *, check=True):
        """Run a `docker` command or an MQTT client of the host as documented, and return its output."""
        words = shlex.split(line)
        if words[1:3] == ["-p", "1884"]:
            words[2] = str(self.published_port(1884))
        elif words[0] != "docker":
            words += ["-p", str(self.published_port(1883))]
        elif words[1] == "compose":
            # Tests have no terminal.
            arguments = ["exec", "-T", *words[3:]] if words[2] == "exec" else words[2:]
            words = [*self.compose.docker_compose_command(), *arguments]
        else:
            project = os.environ["COMPOSE_PROJECT_NAME"]
            words = [re.sub("^flockmq(?=[-_])", project, word) for word in words]
        done = subprocess.run(
            words, capture_output=True, text=True, check=False, timeout=COMMAND_S, cwd=FOLDER
        )
        if check:
            assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def published_port(self, port):
        """Return the port on the host's loopback that stands for a port of the relay."""
        host, _, published = self.run(f"docker compose port relay {port}").partition(":")
        assert host == "127.0.0.1"
        return int(published)

    def receive(self, device, *topic_filters, count, port=1883):
        """Subscribe at a device, and return the payloads of the first `count` messages by topic."""
        lines = self.run(
            f"docker exec flockmq-{device}-1 mosquitto_sub -p {port} -F '%t %p' -W 3 -C {count} "
            + " ".join(f"-t '{one}'" for one in topic_filters),
            check=False,  # it fails if fewer messages arrive
        )
        return dict(line.split(" ", 1) for line in lines.splitlines())

    def statuses(self, at):
        """Return the status of each device, as known at device `at`."""
        topics = {f"flock/v1/city/status/{of}": of for of in DEVICES}
        received = self.receive(at, *topics, count=len(topics))
        return {topics[topic]: json.loads(text) for topic, text in received.items()}

    def status(self, of, at):
        """Return the status of device `of`, as known at device `at`."""
        return self.statuses(at).get(of, {})

    def until(self, look, good, what):
        """Call `look` until `good` accepts its result, and return that."""
        return until(
            look, good, what, lambda: self.run("docker compose logs --tail 20", check=False)
        )

    def until_all_up(self):
        """Wait until every device has the status `up` at every device."""
        for device in DEVICES:
            self.until(
                lambda at=device: {n: s["state"] for n, s in self.statuses(at).items()},
                lambda states: states == dict.fromkeys(DEVICES, "up"),
                f"all are up at {device}",
            )


def remains_of(project):
    """Return the ids of a project's containers, volumes and networks."""
    found = []
    for kind in (["ps", "-a"], ["volume", "ls"], ["network", "ls"]):
        command = ["docker", *kind, "-q", "--filter", f"label=com.docker.compose.project={project}"]
        listed = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
        found += listed.stdout.split()
    return found


@contextmanager
def started(override):
    """Build and start the five devices, and remove all of the project afterwards.

    Args:
        override: A Compose file with devices that are started later; they are removed, too.
    """
    from testcontainers.compose import DockerCompose  # noqa: PLC0415 - slow, and only these tests need it

    with pytest.MonkeyPatch.context() as patch:
        project = f"flockmq-test-{secrets.token_hex(4)}"
        patch.setenv("COMPOSE_PROJECT_NAME", project)
        patch.setenv("TESTCONTAINERS_RYUK_DISABLED", "true")
        patch.setenv("MQTT_PORT", "0")  # the engine chooses free ports
        patch.setenv("AMQTT_PORT", "0")
        patch.setenv("PAGE_PORT", "0")
        compose = DockerCompose(FOLDER, "docker-compose.yml", build=True, wait=False)
        everything = DockerCompose(FOLDER, ["docker-compose.yml", str(override)])
        try:
            compose.start()
            yield ComposeFleet(compose), ComposeFleet(everything)
        finally:
            patch.setenv("COMPOSE_PROFILES", "*")
            everything.stop()
        assert remains_of(project) == []


@contextmanager
def own_project(copy, deploy):
    """Copy the example with a documented command. Yield its folder, and a function that runs a command there."""
    fleet = os.environ["COMPOSE_PROJECT_NAME"]
    env = os.environ | {"FLEET": fleet, "COMPOSE_PROJECT_NAME": f"{fleet}-own"}
    shutil.copytree(ROOT / "deploy" / "example", deploy / "example")
    (deploy / "compose").mkdir()

    def run(line, cwd):
        done = subprocess.run(
            ["sh", "-c", line], stdin=subprocess.DEVNULL, capture_output=True, text=True,
            check=False, timeout=COMMAND_S, cwd=cwd, env=env,
        )  # fmt: skip
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    folder = Path(run(f"{copy} && pwd", deploy / "compose").strip())
    try:
        yield folder, partial(run, cwd=folder)
    finally:
        run("docker compose down --volumes", folder)
