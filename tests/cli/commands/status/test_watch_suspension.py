"""`flockmq status --watch` and the job control of a shell."""

import os
import signal

import pytest

from tests.support.program import PROGRAM, device, device_toml
from tests.support.terminal import in_terminal


@pytest.mark.slow
def test_ctrl_z_gives_the_terminal_back_until_the_command_continues(tmp_path):
    with (
        device(device_toml(tmp_path), cwd=tmp_path) as (_, port, _),
        in_terminal([*PROGRAM, "status", "--watch", "-p", port]) as terminal,
    ):
        before, pid = terminal.settings(), terminal.process.pid
        terminal.read_until("tab next table")
        os.kill(pid, signal.SIGTSTP)
        terminal.read_until("\x1b[?1049l")  # back to the normal screen
        assert os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1])
        assert terminal.settings() == before
        os.kill(pid, signal.SIGCONT)
        terminal.read_until("tab next table")
        assert terminal.settings() != before
