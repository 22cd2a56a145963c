"""The files that the hall ships: settings, hall and models."""

import socket
import tomllib

import numpy as np
import pytest

from flockmq.cli.apps.demo.ports import AMQTT_PORT_OFFSET, HTTP_PORT_OFFSET, PORT, TLS_PORT_OFFSET
from flockmq.cli.apps.hall.fleet import FILES, HallFleet, device_toml
from flockmq.cli.apps.hall.hardware import speed_topic
from flockmq.cli.apps.hall.layout import CAMERAS, DEVICES, ROBOTS, SHELVES, WALLS
from flockmq.cli.apps.hall.policy import (
    AGE_MAX_S,
    FALLBACK_MPS,
    INPUT_M,
    VERSIONS,
    WATCHED_M,
)
from flockmq.cli.apps.hall.referee import ROUNDING_MPS
from flockmq.cli.commands.hall.hall import read_hall
from flockmq.models.packing import builder
from flockmq_agent.core.config.device_config import load
from tools.hall_files import SPEED, speed_model


def settings(device, port=PORT):
    return tomllib.loads(device_toml(device, port))


def speed(version, *person):
    near = np.zeros((1, 4, 5), np.float32)
    near[0, 2] = (*person, 1)
    return builder.load(speed_model(VERSIONS[version]), version).invoke(near).item()


def test_every_device_of_a_copied_folder_has_valid_settings(tmp_path):
    HallFleet(tmp_path, PORT, shares=True, revive=False)
    assert [load(tmp_path / f"{name}.toml").device for name in DEVICES] == list(DEVICES)
    assert tmp_path.stat().st_mode & 0o077 == 0


def test_amqtt_takes_any_port_if_its_own_is_invalid_or_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        for port in 65_431, other.getsockname()[1] - AMQTT_PORT_OFFSET:
            fleet = HallFleet(tmp_path / str(port), port, shares=True, revive=False)
            assert load(fleet.directory / f"{DEVICES[0]}.toml").amqtt.port == 0


def test_all_ports_move_together():
    for index, device in enumerate(DEVICES):
        moved = settings(device, 2000)
        assert moved["broker"]["port"] == 2000 + index == moved["tls"]["port"] - TLS_PORT_OFFSET
        assert moved["amqtt"]["port"] == 2000 + index + AMQTT_PORT_OFFSET
        for each in moved.get("neighbour", ()):
            assert each["port"] == settings(each["name"], 2000)["tls"]["port"]
    assert settings(DEVICES[0], 2000)["http"]["port"] == 2000 + HTTP_PORT_OFFSET


def test_settings_agree_with_the_simulation():
    for camera, pose in CAMERAS.items():
        assert settings(camera)["floor"]["pose"] == pytest.approx(pose, abs=1e-3)
    hall = read_hall(FILES / "hall.toml")
    assert (hall.walls, hall.solid) == (WALLS.corners, tuple(each.corners for each in SHELVES))
    for robot in ROBOTS:
        config = load(FILES / f"{robot}.toml")
        (command,), near = settings(robot)["command"], config.model.options["inputs"]["near"]
        assert (command["topic"], command["fallback"]) == (speed_topic("{device}"), FALLBACK_MPS)
        assert (command["safe"], command["age_max_ms"]) == ("low", 1000 * AGE_MAX_S)
        watched = command["watched"]
        assert (watched["reach"][0], watched["view_deg"]) == ([WATCHED_M, FALLBACK_MPS], 180)
        assert (near["range_m"], near["view_deg"]) == (INPUT_M, 180)
    assert FALLBACK_MPS / SPEED[0] % 1 == pytest.approx(0.5), "no model gives the fallback"


@pytest.mark.parametrize("robot", ROBOTS)
def test_robot_without_the_cameras_is_on_its_own(robot):
    assert {each["name"] for each in settings(robot)["neighbour"]} == set(CAMERAS)


@pytest.mark.slow_cases
@pytest.mark.parametrize("version", ["1", "2"])
def test_model_gives_what_the_referee_expects(version):
    for x, y, vy in np.random.default_rng(1).uniform((0.4, -3, -1.5), (5, 3, 1.5), (30, 3)):
        expected = VERSIONS[version].allowed_mps(x, y, vy)
        assert speed(version, x, y, 0, vy) == pytest.approx(expected, abs=ROUNDING_MPS)


def test_shipped_files_are_those_of_the_script():
    for version, policy in VERSIONS.items():
        assert (FILES / f"speed-{version}" / "speed.tflite").read_bytes() == speed_model(policy)


def test_second_version_waits_only_for_people_who_come():
    comes, leaves = (2, 2, 0, -1.3), (2, 2, 0, 1.3)
    assert speed("1", *comes) == speed("1", *leaves) < 0.6
    assert speed("2", *comes) < 0.6
    assert speed("2", *leaves) == pytest.approx(1.5)


def test_third_version_drives_into_a_person():
    assert speed("2", 1, 0, 0, 0) < 0.3
    assert speed("3", 1, 0, 0, 0) == pytest.approx(1.5)
