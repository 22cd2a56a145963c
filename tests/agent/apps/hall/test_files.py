"""The files that the hall ships: settings, models and floor plan."""

import tomllib
import zlib

import numpy as np
import pytest

from flockmq_agent.apps.demo.ports import HTTP_PORT_OFFSET, PORT, TLS_PORT_OFFSET
from flockmq_agent.apps.hall.fleet import FILES, HallFleet, device_toml
from flockmq_agent.apps.hall.hardware import speed_topic
from flockmq_agent.apps.hall.layout import CAMERAS, DEVICES, ROBOTS, WALLS
from flockmq_agent.apps.hall.story import FALLBACK_MPS
from flockmq_agent.core.config.device_config import load
from flockmq_agent.inference.models.packing import builder
from tools.hall_files import SPEED, VERSIONS, floor_plan, speed_model


def settings(device, port=PORT, *, shares=True):
    return tomllib.loads(device_toml(device, port, shares=shares))


def speed(version, *person):
    near = np.zeros((1, 4, 5), np.float32)
    near[0, 2] = (*person, 1)
    return builder.load(speed_model(VERSIONS[version]), version).invoke(near).item()


def test_every_device_of_a_copied_folder_has_valid_settings(tmp_path):
    HallFleet(tmp_path, PORT, shares=True, revive=False)
    assert [load(tmp_path / f"{name}.toml").device for name in DEVICES] == list(DEVICES)
    assert tmp_path.stat().st_mode & 0o077 == 0


def test_all_ports_move_together():
    for index, device in enumerate(DEVICES):
        moved = settings(device, 2000)
        assert moved["broker"]["port"] == 2000 + index == moved["tls"]["port"] - TLS_PORT_OFFSET
        for each in moved.get("neighbour", ()):
            assert each["port"] == settings(each["name"], 2000)["tls"]["port"]
    assert settings(DEVICES[0], 2000)["http"]["port"] == 2000 + HTTP_PORT_OFFSET


def test_settings_agree_with_the_simulation():
    for camera, pose in CAMERAS.items():
        assert settings(camera)["floor"]["pose"] == pytest.approx(pose, abs=1e-3)
    assert settings(DEVICES[0])["floor"]["plan"]["area"] == list(WALLS)
    for robot in ROBOTS:
        (command,) = settings(robot)["command"]
        assert (command["topic"], command["fallback"]) == (speed_topic(robot), FALLBACK_MPS)
    assert FALLBACK_MPS / SPEED[0] % 1 == pytest.approx(0.5), "no model gives the fallback"


@pytest.mark.parametrize("robot", ROBOTS)
def test_robot_on_its_own_lacks_only_its_cameras(robot):
    expected = settings(robot)
    del expected["command"][0]["requires"]
    assert settings(robot, shares=False) == expected
    assert {each["name"] for each in expected["neighbour"]} == set(CAMERAS)


def test_shipped_files_are_those_of_the_script():
    for version, policy in VERSIONS.items():
        assert (FILES / f"speed-{version}" / "speed.tflite").read_bytes() == speed_model(policy)

    def pixels(png):
        return zlib.decompressobj().decompress(png.partition(b"IDAT")[2])

    assert pixels((FILES / "hall.png").read_bytes()) == pixels(floor_plan())


def test_second_version_waits_only_for_people_who_come():
    comes, leaves = (2, 2, 0, -1.3), (2, 2, 0, 1.3)
    assert speed("1", *comes) == speed("1", *leaves) < 0.6
    assert speed("2", *comes) < 0.6
    assert speed("2", *leaves) == pytest.approx(1.5)


def test_third_version_drives_into_a_person():
    assert speed("2", 1, 0, 0, 0) < 0.3
    assert speed("3", 1, 0, 0, 0) == pytest.approx(1.5)
