"""deploy/compose/ and docs/features/compose.md agree with the demo. Needs no container engine."""

import ast
import os
import re
import shutil
import stat
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from flockmq.cli.apps.city.plan import DEVICES, LINKS, SITE, fleet_plan
from flockmq.features.junctions.city_map import PLAN
from flockmq_agent.core.config.device_config import load
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.trust import Trust
from tests.support.paths import ROOT

DEPLOY = ROOT / "deploy" / "compose"
SERVICES = yaml.safe_load((DEPLOY / "docker-compose.yml").read_text())["services"]
COMPOSE_FILES = sorted(ROOT.glob("deploy/*/docker-compose.yml"))
RELAYED = "j-1-1"
PAGE = (ROOT / "docs" / "features" / "compose.md").read_text()


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)


def test_devices_and_links_are_those_of_the_demo():
    configs = {path.stem: load(path) for path in DEPLOY.glob("*.toml")}
    usual = {name for name, service in SERVICES.items() if "profiles" not in service}
    others = {"operator", "identities", "authority", "relay", "caption"}
    assert set(configs) == set(DEVICES) == usual - others
    dialled = {(name, n.name) for name, config in configs.items() for n in config.neighbour}
    assert dialled == {(a, b) for a, b in LINKS} | {(b, a) for a, b in LINKS}
    for name, config in configs.items():
        assert (config.device, config.site) == (name, SITE)
        assert all(n.host == n.name and n.port == config.tls.port for n in config.neighbour)
        assert config.sensor.options["junction"] == name


def test_map_is_that_of_the_demo(tmp_path):
    for device in fleet_plan(2000):
        text = device.toml(
            tmp_path, tmp_path, speed=1, started_ms=0, operator=tmp_path, in_stages=False
        )
        (tmp_path / "device.toml").write_text(text)
        floor, plan = load(tmp_path / "device.toml").floor, None
        if device.name == RELAYED:
            plan = replace(floor.plan, file=str(DEPLOY / PLAN.name))
            source, target, _ = SERVICES[device.name]["volumes"][2].split(":")
            assert (DEPLOY / source).read_bytes() == PLAN.read_bytes()
            assert target == f"/etc/flockmq/{PLAN.name}"
        assert load(DEPLOY / f"{device.name}.toml").floor == replace(floor, plan=plan)


@pytest.mark.parametrize("device", DEVICES)
def test_each_container_has_its_own_configuration_and_volume(device):
    state = load(DEPLOY / f"{device}.toml").state
    assert SERVICES[device]["volumes"][:2] == [
        f"./{device}.toml:/etc/flockmq/device.toml:ro",
        f"{device}:{state}",
    ]


@pytest.mark.parametrize("device", DEVICES)
def test_each_device_has_its_identity_on_its_own_volume(device):
    config = load(DEPLOY / f"{device}.toml")
    assert config.tls.identity == f"{config.state}/identity"
    assert not config.broker.plain_listen
    assert f"{device}:/members/{device}" in SERVICES["identities"]["volumes"]
    mounted = [name for name, one in SERVICES.items() if "ca:/ca" in one.get("volumes", ())]
    assert mounted == ["identities", "authority"]


@pytest.fixture
def made(tmp_path):
    """Return a function that runs identities.sh and returns the certificate of each member."""
    members = tmp_path / "members"
    for name in ("operator", *DEVICES[:2]):
        (members / name).mkdir(parents=True)
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "CA": str(tmp_path / "ca"),
        "MEMBERS": str(members),
        "OWNER": str(os.getuid()),
    }

    def run():
        command = ["sh", str(DEPLOY / "identities.sh"), "city"]
        subprocess.run(command, check=True, env=environment, capture_output=True, timeout=60)
        return {
            folder.name: (folder / "identity" / "own.pem").read_bytes()
            for folder in members.iterdir()
        }

    return run


@pytest.mark.long
def test_missing_identities_are_issued_and_others_kept(tmp_path, made):
    first = made()
    members = tmp_path / "members"
    assert stat.S_IMODE((members / DEVICES[0] / "identity" / "own.key").stat().st_mode) == 0o600
    shutil.rmtree(members / DEVICES[1] / "identity")
    second = made()
    assert {name for name in first if second[name] != first[name]} == {DEVICES[1]}
    clock = WallClockReading(time.time_ns() // 1_000_000, synchronised=True)
    for name in second:
        found = Trust(members / name / "identity", lambda: clock).identity
        assert found == ("city", name, "operator" if name == "operator" else "device")


@pytest.mark.long
def test_operator_certificate_is_renewed_only_when_due(tmp_path, made, call):
    """Operators have no grace period, and the authority's record has room for a limited number of certificates."""
    ca = ("--directory", tmp_path / "ca")
    assert call("fleet", "init", "city", *ca).code == 0
    folder = tmp_path / "members" / "operator" / "identity"
    before_ms = time.time_ns() // 1_000_000 - 6 * DAY_MS
    with Authority.at(tmp_path / "ca", before_ms, confirmed=True) as authority:
        authority.create_identity_folder(folder, "operator", Role.OPERATOR, before_ms, days=10)
    first = (folder / "own.pem").read_bytes()
    second = made()["operator"]
    assert second != first
    assert made()["operator"] == second


@pytest.mark.long
def test_revoked_operator_does_not_stop_the_script(tmp_path, made, call):
    first = made()
    assert call("fleet", "revoke", "operator", "--directory", tmp_path / "ca").code == 0
    assert made() == first


def test_ports_are_published_on_loopback_only():
    ports = {name: service["ports"] for name, service in SERVICES.items() if "ports" in service}
    assert ports == {
        "relay": [
            "127.0.0.1:${MQTT_PORT:-1883}:1883",
            "127.0.0.1:${AMQTT_PORT:-1884}:1884",
            "127.0.0.1:${PAGE_PORT:-8080}:8080",
        ],
        "grafana": ["127.0.0.1:3000:3000"],
    }


def test_only_the_relay_shares_the_socket_of_amqtt():
    mounted = [name for name, one in SERVICES.items() if "amqtt-socket" in str(one.get("volumes"))]
    assert mounted == [RELAYED, "relay"]


@pytest.mark.parametrize("file", COMPOSE_FILES, ids=lambda file: str(file.relative_to(ROOT)))
def test_every_container_limits_its_log_and_shares_no_network(file):
    """A container in the network of another stays cut off once that has restarted."""
    for name, service in yaml.safe_load(file.read_text())["services"].items():
        assert service["logging"]["options"].keys() == {"max-size", "max-file"}, name
        assert service.get("network_mode") in {None, "none"}, name


def test_images_of_others_are_pinned_and_their_files_exist():
    others = {name: one for name, one in SERVICES.items() if "profiles" in one}
    assert set(others) == {"prometheus", "grafana", "mosquitto"}
    for service in others.values():
        assert re.fullmatch(r"[\w/-]+:v?\d+\.\d+\.\d+", service["image"])
        files = [volume.partition(":")[0] for volume in service["volumes"] if volume[0] == "."]
        assert files
        assert all((DEPLOY / name).is_file() for name in files)


def test_operator_publishes_the_first_shipped_model():
    operator = SERVICES["operator"]
    package, *options = operator["command"]
    assert options == ["--first"], "a restarted fleet keeps its model version"
    shipped = [f"{p.draft.name}-{p.draft.version}" for p in PackageFolder().packages]
    assert package == shipped[0]
    assert operator["entrypoint"][:3] == ["flockmq", "model", "publish"]


def test_all_documented_commands_are_tested():
    commands = [line for block in blocks("sh") for line in block.splitlines()]
    assert len(commands) > 10
    source = ast.parse((Path(__file__).parent / "test_compose.py").read_text())
    run = {node.value for node in ast.walk(source) if isinstance(node, ast.Constant)}
    assert [command for command in commands if command not in run] == []


def test_documented_configuration_of_a_sixth_device_is_valid(tmp_path):
    (toml,) = blocks("toml")
    (tmp_path / "device.toml").write_text(toml)
    config = load(tmp_path / "device.toml")
    assert config.device not in SERVICES
    assert {n.name for n in config.neighbour} <= set(SERVICES)
