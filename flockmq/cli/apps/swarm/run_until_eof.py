"""Runs an agent until standard input ends: `python -m flockmq.cli.apps.swarm.run_until_eof SCRIPT ARGUMENT...`.

The launcher holds the other end of that pipe, and gives the agent a process group of its own. So neither the agent nor
its children outlive the launcher, even if that is killed with SIGKILL.
"""

import os
import runpy
import shlex
import signal
import sys
import threading
import traceback
from pathlib import Path
from typing import Final

BROKEN: Final = "\0broken: "
"""Precedes the sentence that says why the agent cannot run until the user has mended something."""


def _end_with_input(descriptor: int) -> None:
    os.read(descriptor, 1)
    os.killpg(os.getpid(), signal.SIGKILL)


def _run(script: Path) -> str | int:
    """Run the agent, and return the argument for `sys.exit`."""
    try:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})  # the launcher has blocked it
        runpy.run_path(str(script), run_name="__main__")
    except KeyboardInterrupt:
        pass
    except ModuleNotFoundError as error:
        requirements = shlex.quote(str(script.with_name("requirements.txt")))
        return (
            f"{BROKEN}the agent cannot import {error.name or error}; list its package in requirements.txt, and run "
            f"`{shlex.quote(sys.executable)} -m pip install -r {requirements}`"
        )
    except Exception as error:  # noqa: BLE001 - it is printed as Python would, but without the frames of this module
        if isinstance(error, SyntaxError) and (error.filename or "").endswith(".py"):
            return (
                f"{BROKEN}{error.filename} is not valid Python in line {error.lineno}: {error.msg}"
            )
        frames = error.__traceback__
        while frames and frames.tb_frame.f_code.co_filename != str(script):
            frames = frames.tb_next
        traceback.print_exception(type(error), error, frames)
        return 1
    return 0


if __name__ == "__main__":
    threading.Thread(target=_end_with_input, args=[os.dup(0)], daemon=True).start()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    # A launcher in a script's background has inherited that SIGINT is ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Python would take old bytecode for a file that was edited twice within a second.
    sys.dont_write_bytecode = True
    del sys.argv[0]
    sys.path.insert(0, str(Path(sys.argv[0]).parent))  # as Python does for a script
    sys.exit(_run(Path(sys.argv[0])))
