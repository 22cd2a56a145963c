"""The installer learns from the settings whether a board needs OpenCV, and says if its rover pretends."""

import shutil

import pytest
from packaging.requirements import Requirement

from flockmq.cli.board.installer_steps import check, opencv_requirement
from tests.support.paths import ROOT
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
        '[sensor]\nfactory = "flockmq.features.cameras.sensor:make"\noptions.source = 0\n',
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


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("file", "pretends"),
    [
        ("real-hardware.py", True),
        ("Real_Hardware.py", True),
        ("real_hardware.py", False),
        ("real_hardware/__init__.py", False),
        ("agent.py", False),  # as in a folder of 0.12.0, whose agent knows no such file
    ],
)
def test_check_says_that_a_rover_without_the_real_file_pretends(swarm, capsys, file, pretends):
    shutil.copy(ROOT / "deploy/swarm/agent.py", swarm)
    (swarm / file).parent.mkdir(exist_ok=True)
    (swarm / file).write_text("class Rover: pass")
    check(str(swarm), "/installed")
    assert ("has no real_hardware.py" in capsys.readouterr().err) == pretends


@pytest.mark.slow
def test_check_warns_of_a_folders_own_rover_control(swarm, capsys):
    for has_copy in False, True:
        if has_copy:
            (swarm / "rover_control.py").touch()
        check(str(swarm), "/installed")
        assert ("its own rover_control.py" in capsys.readouterr().err) == has_copy
