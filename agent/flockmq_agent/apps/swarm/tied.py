"""Runs a Python script until standard input ends: `python -m flockmq_agent.apps.swarm.tied SCRIPT ARGUMENT...`.

The demo holds the other end of that pipe. So no agent outlives the demo, even if the demo is killed with SIGKILL.
"""

import os
import runpy
import signal
import sys
import threading
from pathlib import Path


def _end_with_input() -> None:
    os.read(sys.stdin.fileno(), 1)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    threading.Thread(target=_end_with_input, daemon=True).start()
    del sys.argv[0]
    sys.path.insert(0, str(Path(sys.argv[0]).parent))  # as Python does for a script
    runpy.run_path(sys.argv[0], run_name="__main__")
