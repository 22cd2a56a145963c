"""In Compose, an agent gets the package as one file, and has only paho beside the standard library."""

import runpy
import subprocess
import sys
from pathlib import Path

import paho.mqtt
import pytest

import rover_control
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S


@pytest.mark.slow
def test_one_file_behaves_like_the_package(tmp_path):
    bundle = runpy.run_path(ROOT / "deploy/compose/bundle_rover_control.py")["bundle"]
    (tmp_path / "rover_control.py").write_text(bundle(Path(rover_control.__file__).parent))
    (tmp_path / "paho").symlink_to(Path(paho.mqtt.__file__).parents[1])
    program = "from rover_control import Agent, Control, Result, run; Result({}).outputs['speed']"
    command = [sys.executable, "-BESc", program]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=DEADLINE_S
    )
    assert "UsageError: the model has no output 'speed'" in done.stderr
