"""Runs an agent until it returns, a signal arrives or any thread fails, and then stops the motors."""

from __future__ import annotations

import os
import signal
import sys
import threading
from typing import TYPE_CHECKING, Final

from rover_control.errors import StoppedError
from rover_control.process import start_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from rover_control.motors import Motors
    from rover_control.process import Process
    from rover_control.reads import Reads

END_S = 5
"""How long an exiting agent waits for the motors to stop."""
EXIT_S: Final = 3
"""How long it then waits for drivers to clean up and for their threads to finish."""
SIGNALS: Final = [
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGQUIT,
    signal.SIGTSTP,
]  # the last is Ctrl-Z
SIGNAL_DELAY_S: Final = 1
"""The longest delay of a signal that the kernel has given to another thread. Usually it wakes the main thread."""


def supervise(agent: Callable[[], None], process: Process, motors: Motors, reads: Reads) -> None:
    """Run an agent and its motors in threads. Raise the first error, after the motors have stopped."""

    def run_to_end(function: Callable[[], None]) -> None:
        try:
            function()
        except StoppedError as error:  # the process cannot go on without this thread
            process.end(error)
        else:
            process.end()

    def on_failure(failure: threading.ExceptHookArgs) -> None:
        if isinstance(failure.exc_value, StoppedError):
            process.warn(f"a thread has ended: {failure.exc_value}")
        else:
            process.end(failure.exc_value)

    threading.excepthook = on_failure
    has_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    for number in SIGNALS + ([] if has_nohup else [signal.SIGHUP]):
        signal.signal(number, lambda *_: process.end())
    motor_thread = start_thread(run_to_end, motors.run)
    start_thread(run_to_end, agent)
    while not process.ends:
        process.has_ended.wait(SIGNAL_DELAY_S)
    motors.wake()
    motor_thread.join(END_S)
    reads.close()
    forced_exit = threading.Timer(EXIT_S, os._exit, [any(process.ends) or motor_thread.is_alive()])
    forced_exit.daemon = True
    forced_exit.start()  # Python would wait for ever for a thread that a driver has started
    for error in filter(None, process.ends):
        raise error
    if motor_thread.is_alive():
        sys.exit("a motor command is hanging, so the motors may still be running")
