"""Stops the motors after an agent has exited: `python -Pm rover_control.stop_motors NAME`, in the swarm's folder.

An agent that is killed cannot do that, and many motor drivers keep their last command. This program constructs the
hardware as the agent does, and calls `stop`. It also tries that while `__init__` is still opening the sensors. If
`__init__` drives, for example to calibrate a compass, that is skipped.
"""

from __future__ import annotations

import inspect
import os
import socket
import sys
import threading
import time
from pathlib import Path
from typing import Any, Final

from rover_control.hardware import build_hardware, guard_method, hardware_class, try_stop
from rover_control.process import start_thread
from rover_control.values import is_zero

RETRY_S: Final = 0.25
"""How often `stop` is tried during `__init__`. Opening the motors usually takes less."""
LIMIT_S: Final = 8
"""How long the hardware may take. The service allows ten seconds."""


def stop_motors(name: str) -> None:
    """Construct the hardware, and stop its motors as early as possible."""
    is_built, turn = threading.Event(), threading.Lock()

    def stop_early(hardware: Any) -> None:
        while not is_built.wait(RETRY_S):
            with turn:
                if is_built.is_set() or try_stop(hardware):
                    return

    def on_created(hardware: Any) -> None:
        _skip_drives(hardware)
        start_thread(stop_early, hardware)

    try:
        hardware = build_hardware(hardware_class(), name, on_created=on_created)
    finally:
        is_built.set()
    with turn:
        hardware.stop()


def _skip_drives(hardware: Any) -> None:
    """Let only the hardware's `stop` call its `drive`."""
    stopping: list[int] = []

    def pass_stop(stop: Any, values: tuple[Any, ...], named: dict[str, Any]) -> Any:
        stopping.append(thread := threading.get_ident())
        try:
            return stop(*values, **named)
        finally:
            stopping.remove(thread)

    def pass_drive(drive: Any, values: tuple[Any, ...], named: dict[str, Any]) -> Any:
        may_pass = threading.get_ident() in stopping or is_zero((values, named))
        return drive(*values, **named) if may_pass else None

    # Before `__init__`, only the methods of the class can be looked up.
    if all(inspect.isfunction(getattr(type(hardware), name, None)) for name in ("drive", "stop")):
        guard_method(hardware, "stop", pass_stop)
        guard_method(hardware, "drive", pass_drive)


def _exit_at_limit(has_ended: threading.Event) -> None:
    """End the process in spite of a driver that hangs, or that has left a thread running."""
    if not has_ended.wait(LIMIT_S):
        os.write(2, b"the hardware is hanging, so the motors may still be running\n")
        os._exit(1)
    time.sleep(1)  # drivers may clean up
    os._exit(0)


def main() -> None:
    """Stop the motors of the rover that the command line names."""
    name, *_ = *sys.argv[1:], socket.gethostname()
    sys.path.insert(0, str(Path.cwd()))
    start_thread(_exit_at_limit, has_ended := threading.Event())
    try:
        stop_motors(name)
    except Exception as error:  # noqa: BLE001 - the agent's own start shows the traceback
        sys.exit(f"check that the motors have stopped: {type(error).__name__}: {error}")
    finally:
        has_ended.set()


if __name__ == "__main__":
    main()
