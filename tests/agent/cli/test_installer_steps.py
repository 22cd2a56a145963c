"""The installer learns from the settings whether a board needs OpenCV."""

import pytest
from packaging.requirements import Requirement

from flockmq_agent.cli.board.installer_steps import opencv_requirement
from tests.support.program import device_toml

CAMERA = '[[sensor]]\nname = "front"\nsource = 0\nmodel = "detect.tflite"\n'


@pytest.fixture
def swarm(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "swarm").mkdir()
    (tmp_path / "swarm/rover.toml").write_text("[http]\n")
    device_toml(tmp_path)
    return tmp_path / "swarm"


@pytest.mark.parametrize(
    "settings",
    [
        CAMERA,
        '[sensor]\nfactory = "flockmq_agent.optional.cameras.sensor:make"\noptions.source = 0\n',
        '[model]\nname = "weeds"\ninputs.image = { camera = 0 }\n',
    ],
)
def test_camera_in_the_new_folder_needs_opencv(swarm, settings):
    (swarm / "rover.toml").write_text(settings)
    assert Requirement(opencv_requirement(str(swarm))).name == "opencv-python-headless"


def test_boards_own_camera_needs_opencv_with_and_without_a_swarm(swarm, tmp_path):
    device_toml(tmp_path, CAMERA)
    assert opencv_requirement() == opencv_requirement(str(swarm)) != ""


def test_other_sensors_need_no_opencv(swarm):
    (swarm / "rover.toml").write_text('[sensor]\nfactory = "lidar:make"\noptions.source = 0\n')
    assert opencv_requirement(str(swarm)) == ""
