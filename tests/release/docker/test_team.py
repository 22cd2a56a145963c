"""The team of docs/guide/team.md in Compose, with two rovers."""

import secrets
import shutil

import pytest

from tests.project.docs.pages import commands, edit
from tests.release.clone import copy_clone
from tests.release.deploy.boards import output_of as shell_output
from tests.release.docker.fleet import remains_of, until, why_docker_is_unusable
from tests.support.paths import ROOT
from tests.support.program import output_of

pytestmark = [pytest.mark.docker, pytest.mark.long, pytest.mark.timeout(1200)]


def test_rovers_work_in_one_simulator_and_again_after_its_restart(tmp_path, monkeypatch):
    def shell(line):
        return shell_output(["sh", "-c", line], cwd=folder)

    def until_both_pick():
        started = shell(
            "docker inspect -f '{{.State.StartedAt}}' $(docker compose ps -q simulator)"
        )
        until(
            lambda: shell(f"docker compose logs --since {started.strip()} simulator"),
            lambda log: "r1 has " in log and "r2 has " in log,
            "both rovers use their grippers",
            lambda: shell("docker compose logs --tail 20"),
        )

    if reason := why_docker_is_unusable():
        pytest.skip(reason)
    folder, project = tmp_path / "my-team", f"team-test-{secrets.token_hex(4)}"
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", project)
    for name in ("MQTT_PORTS", "PAGE_PORTS"):
        monkeypatch.setenv(name, "")  # the engine chooses free ports
    output_of("swarm", "new", folder, "--devices", 2)
    shell("rm drive-*.tflite")
    shutil.copytree(ROOT / "deploy/team", folder, dirs_exist_ok=True)
    copy_clone(tmp_path)
    edit(folder / ".env", str(ROOT), str(tmp_path))
    _, start, *_ = commands("docs/features/swarm-in-compose.md", "Start it")
    try:
        shell(start)
        until_both_pick()
        modes = "docker inspect -f '{{.HostConfig.NetworkMode}}' $(docker compose ps -aq simulator agent-1)"
        assert shell(modes).split() == ["none", "none"]
        shell("docker compose restart --no-deps simulator")
        until_both_pick()
    finally:
        shell("docker compose down --volumes")
    shell(f"docker image rm --no-prune {project}-agent")
    assert remains_of(project) == []
