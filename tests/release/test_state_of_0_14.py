"""Devices and commands read the files and folders that release 0.14.0 left after `kill -9`.

- `my-car` is from `flockmq swarm new`, with a model whose image input plays a video.
- `state-r1` is that of its car `r1`, which the operator `desk` has stopped with `flockmq swarm stop`.
- `drive.jsonl` is a recording of that car with 18 frames, and `export.jsonl` is its export with labels.
"""

import json
import os

import pytest

from bench.common.archives import unpack
from tests.support.paths import DATA
from tests.support.program import device, output_of, poll_until

pytestmark = pytest.mark.slow


@pytest.fixture
def folders(tmp_path):
    pytest.importorskip("cv2")
    unpack((DATA / "release-0.14.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


def test_stopped_car_stays_stopped_until_its_operator_says_go(folders):
    environment = os.environ | {"FLOCKMQ_PRETEND": "1"}
    with device("r1.toml", cwd=folders, env=environment) as (_, plain, secured):

        def reasons():
            return output_of("sub", "-p", plain, "-C", 1, "local/flockmq/stop")

        assert "operator" in reasons()
        output_of("swarm", "go", "-p", secured, "--identity", folders / "identity-desk")
        poll_until(reasons, lambda shown: "operator" not in shown)


def test_recording_with_frames_gives_the_same_export(folders):
    output_of(
        "model", "try", "drive.jsonl", "--config", "my-car", "--out", "again.jsonl",
        "--mean", 0, "--deviation", 255, "--label", "command=sensor/{device}/stick/command",
        cwd=folders,
    )  # fmt: skip
    then, now = (
        [json.loads(line) for line in (folders / name).read_text().splitlines()]
        for name in ("export.jsonl", "again.jsonl")
    )
    assert len(then) == 18
    assert now == then
