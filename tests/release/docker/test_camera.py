"""The folder of docs/guide/camera.md in Compose, with two rovers."""

import json
import secrets

import pytest

from tests.project.docs.guide.camera_folder import add_camera
from tests.project.docs.pages import commands, edit
from tests.release.clone import copy_clone
from tests.release.deploy.boards import output_of as shell_output
from tests.release.docker.fleet import remains_of, until, why_docker_is_unusable
from tests.support.paths import ROOT
from tests.support.program import output_of

pytestmark = [pytest.mark.docker, pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.fixture
def shell(tmp_path, monkeypatch):
    """Start the folder, and yield a function that runs a line in it."""

    def run(line):
        return shell_output(["sh", "-c", line], cwd=folder)

    if reason := why_docker_is_unusable():
        pytest.skip(reason)
    folder, project = tmp_path / "my-swarm", f"camera-test-{secrets.token_hex(4)}"
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", project)
    for name in ("MQTT_PORTS", "PAGE_PORTS"):
        monkeypatch.setenv(name, "")  # the engine chooses free ports
    output_of("swarm", "new", folder, "--devices", 2)
    add_camera(folder)
    copy_clone(tmp_path)
    edit(folder / ".env", str(ROOT), str(tmp_path))
    _, start, *_ = commands("docs/features/swarm-in-compose.md", "Start it")
    try:
        run(start)
        yield run
    finally:
        run("docker compose down --volumes")
    run(f"docker image rm --no-prune {project}-agent")
    assert remains_of(project) == []


def test_films_play_and_the_detector_rolls_out(shell):
    def until_at_r1(topic, good):
        line = f"docker compose exec -T r1 mosquitto_sub -C 1 -W 3 -t '{topic}' 2>/dev/null || true"
        until(
            lambda: shell(line),
            lambda text: text and good(json.loads(text)),
            topic,
            lambda: shell("docker compose logs --tail 20"),
        )

    def until_version(version):
        for rover in ("r1", "r2"):
            topic = f"flock/v1/swarm/model-status/{rover}/detect"
            until_at_r1(topic, lambda status: status.get("running") == version)

    until_at_r1("local/flockmq/status", bool)
    until_version("1")
    until_at_r1("flock/v1/swarm/sensor/r2/front", lambda reading: reading.get("person") == 1)
    until_at_r1("flock/v1/swarm/sensor/r1/front", lambda reading: reading.get("person") == 0)
    for rover in ("r1", "r2"):
        until_at_r1(f"flock/v1/swarm/sensor/{rover}/pose", lambda pose: pose["speed_mps"] > 0)
    assert "detect-1_edgetpu.tflite" in shell("docker compose logs model")

    shell("cp detect-1.tflite detect-2.tflite && docker compose run --rm -T model detect-2")
    until_version("2")
