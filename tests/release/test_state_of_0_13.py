"""Devices go on from the files and folders that release 0.13.0 left after `kill -9`.

- `detect-1` is a package of the generated detector, with a file for the Edge TPU and the labels `person` and `car`.
- `eye` ran that version for its camera, whose source is a photo of one person.
- `my-swarm` is from `flockmq swarm new`, with the camera and the films of the guide.
"""

import subprocess
import sys

import pytest

import flockmq
from bench.common.archives import unpack
from tests.support.paths import DATA
from tests.support.program import output_of

pytestmark = pytest.mark.slow


@pytest.fixture
def folders(tmp_path):
    pytest.importorskip("cv2")
    unpack((DATA / "release-0.13.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


async def test_camera_runs_its_stored_detector_with_the_versions_labels(folders):
    async with flockmq.Device(folders / "eye.toml") as eye:
        async for reading in eye.messages("flock/v1/town/sensor/eye/front"):
            if reading.json() == {"person": 1}:
                break


def test_package_of_a_detector_is_intact(folders):
    assert "tflite: digest correct" in output_of("model", "verify", "detect-1", cwd=folders)


def test_folder_with_a_camera_passes_its_own_test(folders):
    command = [sys.executable, "-m", "pytest", "my-swarm"]
    done = subprocess.run(command, cwd=folders, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout
