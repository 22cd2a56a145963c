"""Calls a rover's motors and sensors for agent.py, so that slow or failing hardware does not delay a stop."""

import asyncio
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

CHECK_S = 0.05  # the time between two checks for a reason to stop
END_S = 5  # how long an agent that ends waits for the motors
EXIT_S = 3  # how long it then waits for drivers to clean up, and for their threads
SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGTSTP]  # the last is Ctrl-Z


class Control:
    """Drives at the newest speed, and stops if the next one, or a sensor's read, takes `timeout_s`."""

    def __init__(self, rover: Any, timeout_s: float) -> None:
        self.rover, self._timeout_s = rover, timeout_s
        self._ends: list[BaseException | None] = []  # each thread's error, and None for a signal
        self._reading, self._has_news = threading.Lock(), threading.Event()
        self._speed_mps, self._speed_at_s = 0.0, -math.inf
        self._read_at_s, self._checked_at_s = math.inf, time.monotonic()

    def drive(self, speed_mps: float) -> None:
        """Ask for a speed, in place of any that still waits for the motors."""
        self._speed_mps, self._speed_at_s = speed_mps, time.monotonic()
        self._has_news.set()

    def stop(self) -> None:
        """Ask for a stop."""
        self._speed_at_s = -math.inf
        self._has_news.set()

    def hangs(self) -> bool:
        """Return whether a call of the motors or of a sensor is overdue."""
        return time.monotonic() - min(self._checked_at_s, self._read_at_s) > self._timeout_s

    async def read(self, sensor: Callable[[], Any]) -> Any:
        """Call a sensor in a daemon thread, so that a hanging read cannot keep the agent from ending."""

        def call() -> None:
            with self._reading:
                if answer.set_running_or_notify_cancel():
                    self._read_at_s = time.monotonic()
                    answer.set_result(sensor())
                    self._read_at_s = math.inf

        answer: Future[Any] = Future()
        threading.Thread(target=call, daemon=True).start()
        return await asyncio.wrap_future(answer)

    def run(self, agent: Callable[..., None], *arguments: object) -> None:
        """Run the agent until it returns, a signal comes or any thread fails. Then stop the motors."""
        threading.excepthook = lambda failure: self._ends.append(failure.exc_value)
        has_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
        for number in SIGNALS + ([] if has_nohup else [signal.SIGHUP]):
            signal.signal(number, lambda *_: self._ends.append(None))
        motors = threading.Thread(target=self._run_motors, daemon=True)
        program = threading.Thread(target=agent, args=arguments, daemon=True)
        motors.start()
        program.start()
        while program.is_alive() and not self._ends:
            time.sleep(CHECK_S)
        self._ends.append(None)
        motors.join(END_S)
        self._reading.acquire(timeout=1)  # some drivers crash if Python ends during a read
        forced_exit = threading.Timer(EXIT_S, os._exit, [any(self._ends) or motors.is_alive()])
        forced_exit.daemon = True
        forced_exit.start()  # Python would wait for ever for a thread that a driver has started
        for error in filter(None, self._ends):
            raise error
        if motors.is_alive():
            sys.exit("a command to the motors hangs, so they may still run")

    def _run_motors(self) -> None:
        """Give the motors one command after the other. However that ends, the last one is a stop."""
        no_result = earlier_reason = "the model's results have ceased"
        try:
            self.rover.stop()  # the previous agent may have been killed at full speed
            while not self._ends:
                if has_news := self._has_news.wait(CHECK_S):
                    self._has_news.clear()
                self._checked_at_s = time.monotonic()
                too_old_s = self._checked_at_s + CHECK_S - self._timeout_s  # by the next check
                reason = no_result if self._speed_at_s < too_old_s else ""
                if self._read_at_s < too_old_s:
                    reason = "a sensor's read hangs"
                if has_news and not reason and not self._ends:
                    self.rover.drive(self._speed_mps)
                elif reason and reason != earlier_reason:
                    self.rover.stop()
                    print(f"the rover stops, since {reason}", flush=True)
                earlier_reason = reason
        finally:
            self.rover.stop()
