"""The root's docker-compose.yml starts the README's rovers, apart from the junctions in deploy/compose/."""

import json
import os
import secrets
import subprocess

import pytest

from tests.release.docker.fleet import FOLDER, remains_of, until, why_docker_is_unusable
from tests.support.paths import ROOT

pytestmark = [pytest.mark.docker, pytest.mark.timeout(900)]


@pytest.fixture(autouse=True)
def engine():
    if reason := why_docker_is_unusable():
        pytest.skip(reason)


def compose(*arguments, cwd=ROOT, **variables):
    environment = {
        name: each for name, each in os.environ.items() if name != "COMPOSE_PROJECT_NAME"
    }
    done = subprocess.run(
        ["docker", "compose", *arguments], cwd=cwd, env=environment | variables,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def volumes_in(folder):
    config = json.loads(compose("config", "--format", "json", cwd=folder))
    return {each["name"] for each in config["volumes"].values()}


def test_junctions_keep_their_volumes_and_the_rovers_use_none_of_them():
    junctions = volumes_in(FOLDER)
    assert {"flockmq_ca", "flockmq_operator", "flockmq_relay", "flockmq_j-1-1"} <= junctions
    assert junctions.isdisjoint(volumes_in(ROOT))


def test_five_rovers_start_and_run_their_model():
    project = f"flockmq-test-{secrets.token_hex(4)}"
    variables = {"COMPOSE_PROJECT_NAME": project, "MQTT_PORTS": "", "PAGE_PORTS": ""}

    def results():
        line = "mosquitto_sub -F %t -W 3 -t 'flock/v1/+/inference/+/drive' || true"
        return set(compose("exec", "-T", "r1", "sh", "-c", line, **variables).split())

    try:
        compose("up", "-d", "--build", **variables)
        until(
            results, lambda topics: len(topics) == 5, "the results of all rovers",
            lambda: compose("logs", "--tail", "20", **variables),
        )  # fmt: skip
        until(
            lambda: json.loads(compose("ps", "--all", "--format", "json", "simulator", **variables)),
            lambda simulator: (simulator["State"], simulator["ExitCode"]) == ("exited", 0),
            "the exit of the service `simulator`, which has no file to run",
            lambda: compose("logs", "simulator", **variables),
        )  # fmt: skip
    finally:
        compose("down", "--volumes", **variables)
    assert remains_of(project) == []
