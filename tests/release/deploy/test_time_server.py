"""The script that remembers a time server, and waits for it. `test_rover_recovers.py` boots a board with it."""

import os
import subprocess

import pytest

from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S

STAND_INS = {
    "timedatectl": '[ "$(wc -l <pauses)" -ge "$ANSWERS_AFTER" ] && echo yes || echo no',
    "sleep": 'echo "$1" >>pauses; [ "$(wc -l <pauses)" -lt 5 ]',
}
"""The server answers after a number of pauses. The fifth pause ends the script, like its time limit or a shutdown."""
NEVER = 99


@pytest.fixture
def step(tmp_path):
    for name, text in STAND_INS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)

    def run(name, answers_after):
        """Run a step, and return how often it has paused."""
        (pauses := tmp_path / "pauses").write_text("")
        env = {"PATH": f"{tmp_path}:{os.defpath}", "ANSWERS_AFTER": str(answers_after)}
        command = "sh", ROOT / "deploy/pi/time-server", name, "note"
        subprocess.run(command, cwd=tmp_path, env=env, timeout=DEADLINE_S, check=False)
        return len(pauses.read_text().splitlines())

    return run


def test_board_that_has_never_had_a_time_server_does_not_wait(step):
    assert step("wait", NEVER) == 0
    step("note", NEVER)
    assert step("wait", NEVER) == 0


@pytest.mark.parametrize("answered_after", [0, 3])
def test_board_that_had_a_time_server_waits_until_it_answers(step, answered_after):
    step("note", answered_after)
    assert step("wait", 2) == 2
    step("note", 0)
    assert step("wait", 0) == 0
    assert step("wait", 1) == 1


def test_board_waits_in_vain_only_once(step):
    step("note", 0)
    assert step("wait", NEVER) == 5
    step("note", NEVER)
    assert step("wait", NEVER) == 0
