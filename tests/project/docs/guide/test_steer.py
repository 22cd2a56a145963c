"""Follows docs/guide/steer.md on this machine."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.agent.apps.swarm.live import own_swarm
from tests.project.docs.guide.car_folder import PAGE, make_cars, train
from tests.project.docs.pages import blocks, commands
from tests.support.paths import ROOT
from tests.support.program import flockmq


def shell(script, folder):
    """Run commands of the page, without installing anything, and return their output."""
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-ec", "pip() { :; }\n" + script],
        cwd=folder, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def printed_line(output, words):
    """Return the arguments of the last command with these words that `swarm run` has printed."""
    *_, line = (line for line in output.splitlines() if words in line and "--identity" in line)
    return shlex.split(line)[1:]


def test_page_is_short():
    assert len((ROOT / PAGE).read_text().split()) <= 700


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_cars_steer_by_their_films_with_a_pilot_that_a_drive_has_trained(tmp_path):
    shell(blocks(PAGE, "Make the cars")[0].text, tmp_path)
    make_cars(folder := tmp_path / "my-car")
    run, *drive = commands(PAGE, "Record a drive")
    assert run == "flockmq swarm run ."
    with own_swarm(folder) as swarm:
        printed = swarm.read("has no drive-1", "this is r1", "this is r2", "swarm stop")
        for line in drive:
            shell(
                line.replace("1901", str(swarm.port)).replace("1902", str(swarm.port + 1)), folder
            )
            if line.startswith("echo"):
                steering, throttle = line.split()[1:-2] or (0.0, 0.0)
                swarm.read(
                    *(f"{car} | steering {steering}, throttle {throttle}" for car in ("r1", "r2"))
                )

        shell(blocks(PAGE, "Train a pilot")[0].text, folder)
        train(folder, 1)
        swarm.read("r1 | steering -0.5, throttle 0.3", "r2 | steering 0.5, throttle 0.3")

        train(folder, 2, throttle_factor=2)
        printed += swarm.read("drive-2 --host")
        assert "most by 0.3" in shell(*commands(PAGE, "Roll out version 2"), folder)
        assert flockmq(*printed_line(printed, "drive-2")).code == 0
        swarm.read("r1 | steering -0.5, throttle 0.6", "r2 | steering 0.5, throttle 0.6")

        (folder / "stick.txt").write_text("0.1 0.1")
        swarm.read("r1 | steering 0.1", "r2 | steering 0.1")
        assert flockmq(*printed_line(printed, "swarm stop")).code == 0
        stopping = swarm.read("r1 | steering 0.0", "r2 | steering 0.0")
        assert "throttle 0.6" not in stopping
    shell("pytest", folder)
