"""`flockmq swarm new`."""

import re

import pytest
import yaml

from flockmq.cli.apps.swarm.folder import SwarmFolder
from tests.support.paths import ROOT
from tests.support.program import assert_one_line, output_of, run_cli


def files_of(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}


def test_new_folder_is_the_template_with_the_path_of_the_clone(tmp_path):
    assert "flockmq swarm run 'a b/c'" in output_of("swarm", "new", "a b/c", cwd=tmp_path)
    template = files_of(ROOT / "deploy/swarm")
    template[".env"] = template[".env"].replace(b"../..", bytes(ROOT))
    assert files_of(tmp_path / "a b/c") == template


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [1, 2, 3, 12])
def test_site_and_number_of_devices_are_chosen(tmp_path, count):
    output_of("swarm", "new", tmp_path, "--site", "orchard", "--devices", count)
    rovers = tuple(f"r{number + 1}" for number in range(count))
    assert SwarmFolder(tmp_path).rovers() == rovers
    assert SwarmFolder(tmp_path).config("r1").site == "orchard"
    compose = yaml.safe_load((tmp_path / "docker-compose.yml").read_text())
    services = compose["services"]
    agents = [services[name] for name in services if name.startswith("agent")]
    for part in (
        compose,
        compose["volumes"],
        services["relay"],
        services["identities"]["volumes"],
        agents,
    ):
        assert set(re.findall(r"\br\d+", str(part))) == set(rovers)
    assert services["relay"]["ports"][0].endswith(f"-{1900 + count}}}:1901-{1900 + count}")
    links = [(rover, other) for rover in rovers for other in services[rover]["command"][1:]]
    assert all({*services[a]["networks"]} & {*services[b]["networks"]} for a, b in links)
    reached = {"r1"}
    for _ in rovers:
        reached = reached.union(*(link for link in links if reached & {*link}))
    assert reached == set(rovers)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["."], "cases.toml already exists, so nothing was written"),
        (["cases.toml"], "cases.toml already exists"),
        (["cases.toml/swarm"], "cannot be written: Not a directory"),
        (["new", "--site", "My Farm"], "--site 'My Farm' must be"),
        (["new", "--devices", "0"], "1 to 32 devices, not 0"),
    ],
)
def test_refusal_changes_nothing(tmp_path, arguments, reason):
    (tmp_path / "cases.toml").write_text("mine")
    assert_one_line(run_cli("swarm", "new", *arguments, cwd=tmp_path), reason)
    assert [file.read_text() for file in tmp_path.iterdir()] == ["mine"]


def test_one_line_of_compose_switches_both_to_real_motors_and_to_a_manual_go():
    text = (ROOT / "deploy/swarm/docker-compose.yml").read_text()
    real = text.replace('FLOCKMQ_PRETEND: "1"', 'FLOCKMQ_PRETEND: "0"', 1)
    services = yaml.safe_load(real)["services"]
    for name in "agent-1", "relay", "r1":
        assert services[name]["environment"]["FLOCKMQ_PRETEND"] == "0"
