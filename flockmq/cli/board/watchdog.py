"""Runs a rover's agent, and ends it if its heartbeats stop: `watchdog RESTART_AFTER_S START_S COMMAND...`.

The service flockmq-agent starts the agent through this program if `[agent]` has `restart_after_s`, and starts it again
once it has ended. systemd's own watchdog would not do, since it sends only one signal before it kills: `asyncio.run`
answers the first SIGINT by cancelling its task, which blocked code never notices. Only a second one raises
KeyboardInterrupt there, and so reaches the `finally` that stops the motors.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.reports.activity import FILE, FRESH_S, Activity, read_activity

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

CHECK_S: Final = 0.5
"""The interval between two looks at the device's file, which changes once a second."""
INTERRUPT_S: Final = 4.0
"""How long the agent may take to end after each of two interrupts. Both fit into the service's TimeoutStopSec."""


class HangDetector:
    """Decides from the device's records whether an agent hangs. It does no I/O.

    Only heartbeats since the agent's start count, so a name that is no longer used causes no restart. The agent is not
    blamed for a time in which the device could not hear it: after such a pause, it has `start_s` again.
    """

    def __init__(self, restart_after_s: float, start_s: float, now_s: float) -> None:
        self._restart_after_s, self._start_s = restart_after_s, start_s
        self._listening_since_s = self._recorded_s = self._last_seen_s = now_s

    def why_hanging(self, activity: Activity) -> str:
        """Return the reason to restart the agent, or an empty string."""
        now_s = activity.at_s
        if now_s - self._recorded_s > FRESH_S:
            self._listening_since_s = self._last_seen_s = now_s
        self._recorded_s = max(self._recorded_s, now_s)
        heartbeats = {
            name: heartbeat
            for name, heartbeat in activity.heartbeats.items()
            if heartbeat.at_s >= self._listening_since_s
        }
        for name, heartbeat in heartbeats.items():
            silent_s = now_s - heartbeat.at_s
            if heartbeat.is_lost and silent_s > self._restart_after_s:
                return f"the agent {name} has sent no heartbeat for {silent_s:.0f} s"
        if heartbeats:
            self._last_seen_s = now_s
        elif now_s - self._last_seen_s > self._start_s:
            return f"the agent has sent no heartbeat within start_s = {self._start_s:g} of [agent]"
        return ""


def supervise(command: Sequence[str], detector: HangDetector, activity_file: Path) -> int:
    """Run the agent until it ends, hangs or is stopped, and return the exit status for the service."""
    with subprocess.Popen(command) as agent:  # noqa: S603 - the command is that of the service
        try:
            while not _ends_within(agent, CHECK_S):
                activity = read_activity(activity_file)
                if activity and (reason := detector.why_hanging(activity)):
                    sys.stderr.write(f"flockmq: {reason}, so it is being restarted\n")
                    agent.send_signal(signal.SIGINT)
                    _finish(agent)
                    return 1
        except KeyboardInterrupt:  # systemd stops the service, and has interrupted the agent too
            _finish(agent)
            return 0
        return agent.returncode if agent.returncode >= 0 else 128 - agent.returncode


def _finish(agent: subprocess.Popen[bytes]) -> None:
    """Wait for an agent that has been interrupted. If it goes on, interrupt it again, and then kill it."""
    for number in signal.SIGINT, signal.SIGKILL:
        if not _ends_within(agent, INTERRUPT_S):
            agent.send_signal(number)


def _ends_within(agent: subprocess.Popen[bytes], seconds: float) -> bool:
    try:
        agent.wait(seconds)
    except subprocess.TimeoutExpired:
        return False
    return True


def main() -> None:
    """Supervise the agent that the command line names."""
    restart_after_s, start_s, *command = sys.argv[1:]
    detector = HangDetector(float(restart_after_s), float(start_s), time.monotonic())
    sys.exit(supervise(command, detector, FILE))


if __name__ == "__main__":
    main()
