"""Devices and commands read the files and folders that release 0.15.0 left after `kill -9`.

- `my-car` is from `flockmq swarm new`. Its model takes images in BGR order, and `drive-1` is that model's package.
- `state-r1` is that of its car `r1`, which the operator `desk` has stopped with `flockmq swarm stop`.
- `drive.jsonl` is a recording of that car with JPEG frames, and `export.npz` is its export with labels.
- `gaps.jsonl` is a recording during which the device was killed, and `gaps.npz` is its export.
"""

import os
import subprocess

import numpy as np
import pytest

from bench.common.archives import unpack
from flockmq_agent.models.packages.package import read_package
from tests.support.paths import DATA
from tests.support.program import PROGRAM, device, output_of, poll_until

pytestmark = pytest.mark.slow


@pytest.fixture
def folders(tmp_path):
    pytest.importorskip("cv2")
    unpack((DATA / "release-0.15.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


def assert_same_arrays(then, now):
    with np.load(then) as expected, np.load(now) as found:
        assert sorted(found) == sorted(expected)
        for name, values in expected.items():
            np.testing.assert_allclose(found[name], values, rtol=0, atol=1e-6, err_msg=name)


def test_stopped_car_stays_stopped_until_its_operator_says_go_and_then_runs_its_model(folders):
    environment = os.environ | {"FLOCKMQ_PRETEND": "1"}
    with device("r1.toml", cwd=folders, env=environment) as (_, plain, secured):

        def reasons():
            return output_of("sub", "-p", plain, "-C", 1, "local/flockmq/stop")

        assert "operator" in reasons()
        output_of("swarm", "go", "-p", secured, "--identity", folders / "identity-desk")
        poll_until(reasons, lambda shown: "operator" not in shown)
        result = output_of("sub", "-p", plain, "-C", 1, "flock/v1/swarm/inference/r1/drive")
        assert '"version":"1"' in result


def test_package_keeps_its_channel_order(folders):
    assert read_package(folders / "drive-1").draft.options.channels == "bgr"


def test_recording_with_jpeg_frames_gives_the_same_arrays(folders):
    output_of(
        "model", "try", "drive.jsonl", "--config", "my-car", "--out", "again.npz",
        "--label", "command=sensor/{device}/stick/command", cwd=folders,
    )  # fmt: skip
    assert_same_arrays(folders / "export.npz", folders / "again.npz")


def test_recording_with_gaps_gives_the_same_arrays_and_warnings(folders):
    arguments = "model", "try", "gaps.jsonl", "--config", "my-car", "--out", "again.npz"
    done = subprocess.run(
        [*PROGRAM, *arguments], cwd=folders, capture_output=True, text=True, check=True
    )
    assert "missing messages from 4.8 to 6.9 s" in done.stdout + done.stderr
    assert "no usable frames from 9.0 to 12.0 s" in done.stdout + done.stderr
    assert_same_arrays(folders / "gaps.npz", folders / "again.npz")
