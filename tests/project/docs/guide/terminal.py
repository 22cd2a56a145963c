"""Types the commands of a guide page, as its reader does."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

TORCH_PYTHON = os.environ.get("TORCH_PYTHON", "")
"""A Python with PyTorch, which tools/check_pytorch.sh provides."""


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
