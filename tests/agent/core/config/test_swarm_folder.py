"""`swarm` in device.toml adds the settings of a swarm's folder."""

import sys

import pytest

from flockmq.cli.commands.fleet.new_config import write_config
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.support.paths import ROOT


@pytest.fixture
def board(tmp_path):
    """Load the device.toml of a newly enrolled board, with a rover.toml and further lines of its own."""
    path = tmp_path / "device.toml"
    write_config("scout", "farm", [], tmp_path / "identity", path)
    (tmp_path / "swarm").mkdir()

    def load_with(shared, own=""):
        (tmp_path / "swarm/rover.toml").write_text(shared)
        path.write_text(f'swarm = "swarm"\n{path.read_text()}{own}')
        return load(path)

    return load_with


def test_board_takes_the_shipped_settings_and_stays_itself(board, tmp_path):
    config = board((ROOT / "deploy/swarm/rover.toml").read_text())
    assert (config.model.name, config.floor.pose) == ("drive", "pose")
    assert (config.device, config.site, config.discovery.mdns) == ("scout", "farm", True)
    assert (config.amqtt.port, config.broker.port, config.http.host) == (1883, 1884, "127.0.0.1")
    assert config.state == str(tmp_path / "state/scout")
    assert config.tls.identity == str(tmp_path / "identity")


def test_own_keys_win_and_arrays_of_tables_are_joined(board):
    neighbour = "[[neighbour]]\nname = '{}'\nhost = '127.0.0.1'\n".format
    config = board(
        "[history]\ndays = 2\nmb = 3\n" + neighbour("a"), "[history]\ndays = 5\n" + neighbour("b")
    )
    assert (config.history.days, config.history.mb) == (5, 3)
    assert {each.name for each in config.neighbour} == {"a", "b"}


@pytest.mark.parametrize("written", ["amqtt.yaml", "/swarm/amqtt.yaml"])
def test_files_and_modules_of_the_folder_are_found(board, tmp_path, written):
    (tmp_path / "swarm/amqtt.yaml").touch()
    (tmp_path / "swarm/pose").touch()
    config = board(
        f"[amqtt]\nconfig_file = '{written}'\n[floor]\npose = 'pose'\n[users]\nfile = 'users'"
    )
    assert (config.amqtt.config_file, config.amqtt.port) == (
        str(tmp_path / "swarm/amqtt.yaml"),
        None,
    )
    assert (config.floor.pose, config.users.file) == ("pose", str(tmp_path / "users"))
    assert str(tmp_path / "swarm") in sys.path


@pytest.mark.parametrize("shared", ["[model", "[histroy]", "[http]\nport = 8883"])
def test_error_names_the_swarms_file(board, shared):
    with pytest.raises(ConfigError, match=r"swarm/rover\.toml"):
        board(shared)


def camera(name, **keys):
    return f"[[sensor]]\nname = '{name}'\n" + "".join(f"{k} = {v!r}\n" for k, v in keys.items())


def test_boards_sensor_overrides_keys_of_the_folders_sensor_with_its_name(board):
    shared = camera("front", source=0, detector="detect", tilt_deg=0) + camera("rear", source=1)
    config = board(shared, camera("front", tilt_deg=4) + camera("mast", source=2))
    assert {sensor.name: sensor.options for sensor in config.sensors} == {
        "front": {"source": 0, "detector": "detect", "tilt_deg": 4},
        "mast": {"source": 2},
        "rear": {"source": 1},
    }


def test_overridden_camera_keeps_its_place_and_so_its_claim_on_a_coral(board):
    config = board(camera("front", source=0) + camera("rear", source=1), camera("rear", source=2))
    assert [sensor.name for sensor in config.sensors] == ["front", "rear"]


def test_sensor_that_both_files_have_alike_keeps_the_boards_place(board):
    config = board(camera("front", source=0) + camera("rear", source=1), camera("rear", source=1))
    assert [sensor.name for sensor in config.sensors] == ["rear", "front"]


@pytest.mark.parametrize(("shared", "own"), [(2, 1), (1, 2)])
def test_sensor_that_one_file_has_twice_is_refused(board, shared, own):
    with pytest.raises(ConfigError, match="front is configured twice"):
        board(camera("front", source=0) * shared, camera("front", source=1) * own)


def test_missing_files_of_a_camera_are_expected_in_the_folder(board, tmp_path):
    (tmp_path / "own.txt").touch()
    keys = {"film": "{device}.mp4", "model": "/swarm/typo.onnx", "labels": "own.txt"}
    (sensor,) = board(camera("front", source="picamera", **keys)).sensors
    assert sensor.options == {
        "source": "picamera",
        "film": str(tmp_path / "swarm/{device}.mp4"),
        "model": str(tmp_path / "swarm/typo.onnx"),
        "labels": str(tmp_path / "own.txt"),
    }


def test_film_of_a_models_camera_is_expected_in_the_folder(board, tmp_path):
    model = board("[model]\nname = 'm'\ninputs.x = { camera = 0, film = '{device}.mp4' }").model
    assert model.picture_inputs["x"] == {"camera": 0, "film": str(tmp_path / "swarm/{device}.mp4")}


def test_own_factory_gets_its_placeholder_unchanged(board):
    (sensor,) = board("[sensor]\nfactory = 'own:make'\noptions.film = '{device}.mp4'").sensors
    assert sensor.options == {"film": "{device}.mp4"}


def test_topics_and_payloads_stay_text_beside_files_of_the_same_name(board, tmp_path):
    for name in ("sounds", "alarm.wav"):
        (tmp_path / "swarm" / name).touch()
    config = board(
        "[[rule]]\nname = 'full'\nwhen = 'count/samples'\nabove = 9\n"
        "publish = [{topic = '/swarm/sounds', on = 'alarm.wav'}]\n"
        "[[sensor]]\nname = 'ear'\nfactory = 'ear:make'\noptions.sample = 'alarm.wav'\n"
    )
    (message,) = config.rule[0].publish
    assert (message.topic, message.on) == ("/swarm/sounds", "alarm.wav")
    assert config.sensors[0].options == {"sample": str(tmp_path / "swarm/alarm.wav")}
