"""The fleet of deploy/compose/, tested with the commands of docs/features/compose.md."""

import json
import os
import re
import shlex
import subprocess
import urllib.request

import pytest

from flockmq.cli.apps.city.plan import DEVICES
from flockmq.version import source_version
from tests.release.docker.fleet import (
    DEADLINE_S,
    ROOT,
    own_project,
    started,
    why_docker_is_unusable,
)

pytestmark = [pytest.mark.docker, pytest.mark.long, pytest.mark.timeout(300)]


def page_blocks(language):
    page = (ROOT / "docs" / "features" / "compose.md").read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def fleets(tmp_path_factory):
    """The five devices, and the same project with the page's sixth device, which is not started."""
    reason = why_docker_is_unusable()
    if reason is not None:
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("sixth")
    (toml,), (override,) = page_blocks("toml"), page_blocks("yaml")
    (folder / "j-0-0.toml").write_text(toml)
    (folder / "j-0-0.toml").chmod(0o644)
    for parent in (folder, folder.parent):
        parent.chmod(0o755)
    text = override.replace("./j-0-0", f"{folder}/j-0-0")
    (folder / "docker-compose.override.yml").write_text(text)
    with started(folder / "docker-compose.override.yml") as fleets:
        yield fleets


@pytest.fixture
def fleet(fleets):
    """The five devices, when all are up."""
    five, _ = fleets
    five.until_all_up()
    return five


def devices_of(received):
    return {topic.split("/")[4] for topic in received}


def test_heartbeats_of_all_devices_reach_each_device(fleet):
    for device in DEVICES:
        fleet.until(
            lambda at=device: devices_of(fleet.receive(at, "flock/v1/city/heartbeat/+", count=10)),
            lambda received: received >= set(DEVICES),
            f"{device} receives all heartbeats",
        )


def test_devices_share_obstacles_and_run_the_published_model(fleet):
    fleet.until(
        lambda: devices_of(fleet.receive("j-2-1", "flock/v1/city/obstacle/#", count=20)),
        lambda observers: len(observers) > 1,
        "j-2-1 receives obstacles of several devices",
    )
    for device in DEVICES:
        until_models(fleet, device, "1")
    fleet.run("docker compose run --rm operator forecaster-2")
    for device in DEVICES:
        until_models(fleet, device, "2")
    shown = fleet.run("docker compose exec j-1-1 flockmq model status")
    assert "forecaster 2 2 active" in " ".join(shown.split())
    fleet.run(
        "docker compose run --rm --entrypoint flockmq operator model rollback forecaster --host j-1-1 "
        "--identity /var/lib/flockmq/identity"
    )
    for device in DEVICES:
        until_models(fleet, device, "1")


def until_models(fleet, at, version):
    def look():
        received = fleet.receive(at, "flock/v1/city/model-status/+/forecaster", count=len(DEVICES))
        statuses = {topic.split("/")[4]: json.loads(text) for topic, text in received.items()}
        return {name: (status["version"], status["state"]) for name, status in statuses.items()}

    fleet.until(
        look,
        lambda seen: seen == dict.fromkeys(DEVICES, (version, "active")),
        f"{at} knows that all run version {version}",
    )


def test_version_names_the_commit(fleet):
    assert (
        fleet.run("docker compose exec j-1-1 flockmq --version") == f"flockmq {source_version()}\n"
    )


def test_clients_of_the_host_see_the_fleet_without_a_certificate(fleet):
    assert "flock/v1/city/status/j-2-1 " in fleet.run("mosquitto_sub -t '#' -v -C 100")
    first = "mosquitto_sub -v -t 'flock/v1/+/heartbeat/+'"
    assert len(fleet.run(f"{first} -C 1")) < 200
    for line, topic_class in (
        ("mosquitto_sub -v -C 5 -t 'flock/v1/+/heartbeat/+'", "heartbeat"),
        ("mosquitto_sub -v -C 5 -t 'flock/v1/+/obstacle/#'", "obstacle"),
        ("mosquitto_sub -v -C 5 -t 'flock/v1/+/model-status/#'", "model-status"),
    ):
        assert [one.split("/")[3] for one in fleet.run(line).splitlines()] == [topic_class] * 5


def test_heartbeats_obstacles_and_the_model_version_arrive_through_amqtt(fleet):
    def receive(device, topic_filter, count):
        return fleet.receive(device, f"flock/v1/city/{topic_filter}", count=count, port=1884)

    for device in DEVICES:
        fleet.until(
            lambda at=device: devices_of(receive(at, "heartbeat/+", 10)),
            lambda received: received >= set(DEVICES),
            f"amqtt of {device} has all heartbeats",
        )
        fleet.until(
            lambda at=device: devices_of(receive(at, "obstacle/#", 20)) - {at},
            bool,
            f"amqtt of {device} has obstacles of other devices",
        )
        fleet.until(
            lambda at=device: receive(at, "model/forecaster", 1),
            lambda got: got and got == fleet.receive("j-1-1", *got, count=1),
            f"amqtt of {device} has the retained model version",
        )
    watch = "docker compose exec j-1-1 mosquitto_sub -p 1884 -t 'flock/v1/#' -v"
    assert "flock/v1/city/status/j-2-1 " in fleet.run(f"{watch} -C 100")


def test_host_publishes_readings_and_obstacles_of_one_device_through_amqtt(fleet):
    reading = """mosquitto_pub -p 1884 -t flock/v1/city/sensor/j-1-1/air -m '{"ppm": 410}'"""
    obstacle = (
        "mosquitto_pub -p 1884 -q 1 -t local/flockmq/obstacle/cone/report -m "
        """'{"kind": "cone", "x": 310, "y": 345}'"""
    )
    forged = (
        "mosquitto_pub -p 1884 -q 1 -t flock/v1/city/obstacle/j-0-1/cone -m "
        """'{"kind": "cone", "state": "present", "approach": "", """
        """"distance_m": 0, "version": 1, "at_ms": 0, "ttl_ms": 60000}'"""
    )
    fleet.run("docker compose restart j-1-1")  # the relay must find the new socket
    assert (
        fleet.run("mosquitto_sub -p 1884 -v -C 5 -t 'flock/v1/+/heartbeat/+'").count("heartbeat")
        == 5
    )
    fleet.run(forged)
    fleet.run(obstacle)

    def world():
        fleet.run(reading)
        return fleet.run("docker compose exec j-1-2 mosquitto_sub -C 1 -t local/flockmq/world")

    fleet.until(world, lambda text: '"ppm"' in text and '"cone"' in text, "j-1-2 has both")
    assert devices_of(fleet.receive("j-1-2", "flock/v1/city/obstacle/+/cone", count=2)) == {"j-1-1"}


@pytest.mark.parametrize("host", ["relay", "j-1-1"])
def test_other_machines_cannot_reach_amqtt(fleet, host):
    with pytest.raises(AssertionError, match=r"lost|refused|reset"):
        fleet.run(f"docker compose exec j-0-1 mosquitto_pub -h {host} -p 1884 -q 1 -t notes/x -m x")


def test_page_opens_on_the_host_without_a_certificate(fleet):
    address = f"http://127.0.0.1:{fleet.published_port(8080)}"
    request = urllib.request.Request(f"{address}/metrics", headers={"Origin": address})
    for asked, shown in (
        (address, b"<html"),
        (request, b"flockmq_"),
        (f"{address}/page/plan", b"PNG"),
    ):
        with urllib.request.urlopen(asked, timeout=DEADLINE_S) as answer:
            assert shown in answer.read()


def test_caption_explains_the_map(fleet):
    received = fleet.until(
        lambda: fleet.receive("j-1-1", "demo/caption", count=1), bool, "j-1-1 has the caption"
    )
    assert "junction" in json.loads(received["demo/caption"])["text"]


def test_relay_refuses_everybody_but_the_host(fleet):
    with pytest.raises(AssertionError, match="connection was lost"):
        fleet.run("docker compose exec j-0-1 mosquitto_pub -h relay -q 1 -t notes/x -m x")
    assert "which is not the Docker host" in fleet.run("docker compose logs relay")


def test_documented_commands_show_a_device(fleet):
    assert "other devices up" in fleet.run("docker compose exec j-1-1 flockmq status")
    assert "serves MQTT" in fleet.run("docker compose logs j-1-1")


def test_retained_message_of_the_host_reaches_another_device(fleet):
    fleet.run("mosquitto_pub -q 1 -r -t notes/today -m 'road works'")
    fleet.until(
        lambda: fleet.run("docker compose exec j-1-2 mosquitto_sub -v -C 1 -t notes/today"),
        lambda shown: shown == "notes/today road works\n",
        "j-1-2 has the retained message",
    )


def test_stopped_device_is_down_and_gets_missed_messages_later(fleet):
    others = [name for name in DEVICES if name != "j-1-2"]
    before = fleet.status(of="j-1-2", at="j-1-1")
    fleet.run("docker compose stop j-1-2")
    container = fleet.compose.get_container("j-1-2", include_all=True)
    assert (container.State, container.ExitCode) == ("exited", 0)
    for other in others:
        seen = fleet.until(
            lambda at=other: fleet.status(of="j-1-2", at=at),
            lambda status: status.get("state") == "down",
            f"{other} knows that j-1-2 is down",
        )
        assert (seen["incarnation"], seen["by"]) == (before["incarnation"], "j-1-2")
    fleet.run("docker compose exec j-0-1 mosquitto_pub -q 1 -r -t notes/missed -m 'while away'")
    fleet.run("docker compose start j-1-2")
    fleet.until(
        lambda: fleet.receive("j-1-2", "notes/missed", count=1),
        lambda received: received == {"notes/missed": "while away"},
        "j-1-2 has what it missed",
    )
    until_back(fleet, "j-1-2", before)


@pytest.mark.long
def test_killed_device_is_lost_and_gets_missed_messages_later(fleet):
    others = [name for name in DEVICES if name != "j-1-0"]
    before = fleet.status(of="j-1-0", at="j-1-1")
    fleet.run("docker compose kill j-1-0")
    for other in others:
        seen = fleet.until(
            lambda at=other: fleet.status(of="j-1-0", at=at),
            lambda status: status.get("state") == "lost",
            f"{other} knows that j-1-0 is lost",
        )
        assert seen["incarnation"] == before["incarnation"]
        assert seen["by"] in {"j-0-1", "j-2-1"}  # its neighbours
    fleet.run("docker compose exec j-1-2 mosquitto_pub -q 1 -r -t notes/lost -m 'while lost'")
    fleet.run("docker compose start j-1-0")
    fleet.until(
        lambda: fleet.receive("j-1-0", "notes/lost", count=1),
        lambda received: received == {"notes/lost": "while lost"},
        "j-1-0 has what it missed",
    )
    until_back(fleet, "j-1-0", before)


def until_back(fleet, device, before):
    for other in DEVICES:
        fleet.until(
            lambda at=other: fleet.status(of=device, at=at),
            lambda status: (
                status.get("state") == "up" and status["incarnation"] > before["incarnation"]
            ),
            f"{other} knows that {device} is back",
        )


def test_disconnected_device_works_alone_and_synchronises_later(fleet):
    fleet.run("docker network disconnect flockmq_mesh flockmq-j-2-1-1")
    for at in (name for name in DEVICES if name != "j-2-1"):
        fleet.until(
            lambda at=at: fleet.status(of="j-2-1", at=at),
            lambda status: status.get("state") == "lost",
            f"{at} knows that j-2-1 is lost",
        )
    fleet.run("docker compose exec j-2-1 mosquitto_pub -q 1 -r -t notes/one -m 'alone'")
    fleet.run("docker compose exec j-0-1 mosquitto_pub -q 1 -r -t notes/four -m 'the rest'")
    assert fleet.receive("j-2-1", "notes/one", "notes/four", count=2) == {"notes/one": "alone"}
    fleet.run("docker network connect --alias j-2-1 flockmq_mesh flockmq-j-2-1-1")
    for at in ("j-0-1", "j-2-1"):
        fleet.until(
            lambda at=at: fleet.receive(at, "notes/one", "notes/four", count=2),
            lambda received: received == {"notes/one": "alone", "notes/four": "the rest"},
            f"{at} has both",
        )


@pytest.mark.long
def test_revoked_device_cannot_link_until_it_has_a_new_identity(fleet):
    members = "docker compose exec authority flockmq fleet list --directory /ca"
    assert "device j-1-2: " in fleet.run(members)
    fleet.run(
        "docker compose exec authority flockmq fleet revoke j-1-2 --directory /ca --via j-1-1"
    )
    fleet.until(
        lambda: fleet.status(of="j-1-2", at="j-0-1"),
        lambda status: status.get("state") == "lost",
        "j-0-1 knows that j-1-2 is lost",
    )
    assert "device j-1-2: " not in fleet.run(members)
    fleet.run(
        "docker compose run --rm --no-deps --entrypoint rm identities -r /members/j-1-2/identity"
    )
    fleet.run("docker compose run --rm identities")
    fleet.run("docker compose restart j-1-2")
    fleet.until_all_up()
    assert "device j-1-2: " in fleet.run(members)


def test_viewer_can_subscribe_from_the_host(fleet, tmp_path):
    fleet.run(
        "docker compose exec authority flockmq fleet issue desk --role viewer --directory /ca --out /ca/desk"
    )
    here = str(tmp_path / "desk")
    fleet.run("docker compose cp authority:/ca/desk desk".replace(" desk", f" {here}"))
    address = fleet.run("docker compose exec j-1-1 hostname -i").strip()
    page = (ROOT / "docs" / "features" / "compose.md").read_text()
    (shown,) = re.findall("^mosquitto_sub --insecure .*", page, re.MULTILINE)
    words = shlex.split(shown.replace("172.18.0.3", address).replace(" desk/", f" {here}/"))
    done = subprocess.run(
        [*words, "-C", "5", "-W", "20"], capture_output=True, text=True, check=False, timeout=60
    )
    assert len(done.stdout.splitlines()) == 5, done.stderr


@pytest.mark.long
def test_sixth_device_joins_without_restarting_others(fleet, fleets):
    _, six = fleets
    before = incarnations(fleet)
    running = {name: fleet.compose.get_container(name).ID for name in DEVICES}
    try:
        six.run("docker compose up -d j-0-0")
        fleet.until(
            lambda: devices_of(fleet.receive("j-2-1", "flock/v1/city/heartbeat/+", count=12)),
            lambda received: received >= {*DEVICES, "j-0-0"},
            "j-2-1 receives heartbeats of the sixth device",
        )
        assert {name: fleet.compose.get_container(name).ID for name in DEVICES} == running
        assert incarnations(fleet) == before
    finally:
        six.run("docker compose rm -s -f -v j-0-0")


@pytest.mark.parametrize("topic", ["heartbeat/+", "obstacle/#", "model-status/#"])
def test_subscriptions_at_amqtt_print_short_lines(fleet, topic):
    printed = fleet.run(f"mosquitto_sub -p 1884 -v -t 'flock/v1/+/{topic}' -C 1")
    assert re.fullmatch(r"flock/v1/city/.{20,500}\n", printed)


@pytest.mark.timeout(600)  # it starts the pump three times
def test_own_sensor_model_and_agent_join_the_fleet(fleet, tmp_path):
    def until_verdict(ending):
        watch = "mosquitto_sub -p 1884 -v -C 1 -t plant/pump"
        fleet.until(lambda: fleet.run(watch), lambda said: said.endswith(f"{ending}\n"), ending)

    with own_project("cp -r ../example my-pump && cd my-pump", tmp_path) as (folder, run):
        run("docker compose up -d")
        until_verdict("says version 1")
        assert "cases passed: 2" in run("docker compose run --rm model 2")
        until_verdict("says version 2")
        assert "wear 0." in run("docker compose logs agent")
        agent = folder / "agent.py"
        agent.write_text(agent.read_text().replace("says", "thinks"))
        run("docker compose restart pump agent")
        until_verdict("thinks version 2")
        run("docker stop $COMPOSE_PROJECT_NAME-pump-1")
        fleet.until(
            lambda: run("docker compose logs --tail 1 agent"),
            lambda printed: "waiting for the device" in printed,
            "the agent misses its device",
        )
        fleet.run("mosquitto_pub -q 1 -r -t plant/pump -m unknown")
        run("docker start $COMPOSE_PROJECT_NAME-pump-1")
        until_verdict("thinks version 2")
        run("docker compose down --volumes")


def start_profile(fleet, line):
    """Run a documented command that starts others' images; skip the test unless these are here, since it pulls none."""
    command = line.removesuffix(" up -d")
    for image in fleet.run(f"{command} config --images").split():
        if image != "flockmq" and not fleet.run(f"docker images --quiet {image}"):
            pytest.skip(f"needs {image}: {command} pull")
    fleet.run(line)


def test_clients_of_a_stock_mosquitto_join_the_mesh(fleet):
    start_profile(fleet, "docker compose --profile mosquitto up -d")

    def output_of(line):
        """Return a command's output; None if it fails, since Mosquitto or the device does not listen yet."""
        try:
            return fleet.run(line)
        except AssertionError:
            return None

    fleet.until(
        lambda: output_of(
            "docker compose exec mosquitto mosquitto_pub -r -t machines/press -m running"
        ),
        lambda printed: printed == "",
        "Mosquitto has the machine's message",
    )
    fleet.until(
        lambda: output_of("docker compose exec j-1-2 mosquitto_sub -v -C 1 -t 'machines/#'"),
        lambda printed: printed == "machines/press running\n",
        "j-1-2 has it",
    )


def test_grafana_shows_all_devices(fleet):
    start_profile(fleet, "docker compose --profile monitoring up -d")
    query = "http://127.0.0.1:3000/api/datasources/proxy/uid/prometheus/api/v1/query?query=up"

    def up():
        try:
            with urllib.request.urlopen(query, timeout=5) as answer:
                found = json.load(answer)["data"]["result"]
        except OSError:
            return []
        return [one["metric"]["instance"] for one in found if one["value"][1] == "1"]

    fleet.until(up, lambda found: len(found) == len(DEVICES), "metrics of all devices")


def incarnations(fleet):
    return {name: status["incarnation"] for name, status in fleet.statuses("j-1-1").items()}


def inspected(container):
    """Return the output of `docker inspect` for a container."""
    command = ["docker", "inspect", container.ID]
    (found,) = json.loads(
        subprocess.run(command, capture_output=True, check=True, timeout=30).stdout
    )
    return found


def test_devices_are_healthy_restricted_and_publish_no_ports(fleet):
    fleet.until(
        lambda: {c.Service: c.Health for c in fleet.compose.get_containers() if c.Service},
        lambda health: all(health.get(name) == "healthy" for name in DEVICES),
        "all are healthy",
    )
    assert "(healthy)" in fleet.run("docker compose ps")
    for name in DEVICES:
        container = fleet.compose.get_container(name)
        assert not any(port.PublishedPort for port in container.Publishers or ())
        found = inspected(container)
        assert found["Config"]["User"] == "flockmq"
        assert found["HostConfig"]["ReadonlyRootfs"]
        assert found["HostConfig"]["Memory"] == 256 * 2**20
        assert len(found["NetworkSettings"]["Networks"]) == 1


def test_authority_stops_on_a_signal_and_all_volumes_are_named(fleet):
    containers = fleet.compose.get_containers(include_all=True)
    assert {c.Service for c in containers} >= {*DEVICES, "identities", "authority", "operator"}
    for container in containers:
        mounts = inspected(container)["Mounts"]
        names = [mount["Name"] for mount in mounts if mount["Type"] == "volume"]
        assert all(name.startswith(container.Project) for name in names), (container.Service, names)
    fleet.run("docker compose stop authority")
    authority = fleet.compose.get_container("authority", include_all=True)
    assert authority.ExitCode == 130  # SIGINT; 137 would be SIGKILL, after ten seconds
    fleet.run("docker compose start authority")


@pytest.mark.long
def test_state_is_kept_until_the_volumes_are_removed(fleet):
    before = incarnations(fleet)
    fleet.run("docker compose --profile '*' down")
    assert not fleet.compose.get_containers(include_all=True)
    fleet.run("docker compose up -d --build")
    fleet.until_all_up()
    fleet.until(
        lambda: incarnations(fleet),
        lambda after: all(after[name] > before[name] for name in DEVICES),
        "all are in a later incarnation",
    )
    volumes = {f"{os.environ['COMPOSE_PROJECT_NAME']}_{name}" for name in DEVICES}
    assert volumes <= set(fleet.run("docker volume ls --quiet").split())
    fleet.run("docker compose --profile '*' down --volumes")
    assert volumes.isdisjoint(fleet.run("docker volume ls --quiet").split())
