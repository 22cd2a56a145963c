"""Finds out whether a rover still works after an update: the heartbeats and results that it had must come again.

Agents are counted, and any result of the rover's own model counts, so an update may rename either. Results are required
only if they came regularly, since a model that answers rare events may have nothing to say during the trial.

The restart ends the rover's permit, so results also count if they are withheld.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.core.reports.activity import Activity, read_activity

if TYPE_CHECKING:
    from pathlib import Path


REGULAR_S: Final = 60.0
"""Results are regular if two have come within this time. It is the default of `start_s`, for which the trial waits."""
CHECK_S: Final = 0.5
"""The interval between two looks at the device's file, which changes once a second."""


class SignsOfWork(msgspec.Struct, frozen=True, omit_defaults=True):
    """What shows that a rover works."""

    agents: tuple[str, ...] = ()
    """The names of the agents that send heartbeats."""
    has_results: bool = False
    has_withheld_results: bool = False
    """Only for 0.17.0: it records the results of a robot without a permit in this field."""

    @property
    def has_any_results(self) -> bool:
        """Whether the model gives results regularly."""
        return self.has_results or self.has_withheld_results


def signs_in(activity: Activity) -> SignsOfWork:
    """Return the signs of work that a device has recorded."""
    is_regular = sum(activity.at_s - at_s < REGULAR_S for at_s in activity.results_s) > 1
    return SignsOfWork(tuple(activity.living_agents()), has_results=is_regular)


class UpdateTrial:
    """Compares a restarted rover with the signs of work that it had before. It does no I/O.

    A sign counts once it has been repeated, because an agent may block right after its first step.
    """

    def __init__(self, before: SignsOfWork, start_s: float, now_s: float) -> None:
        self._before, self._began_s = before, now_s
        self._first_heartbeats_s: dict[str, float] = {}
        self.deadline_s = now_s + start_s
        """When the trial has failed. An agent with a long time-out gets that time for its second heartbeat."""

    def what_is_missing(self, activity: Activity) -> str:
        """Describe the sign that has not come again, or return an empty string."""
        beating = []
        for name, heartbeat in activity.living_agents().items():
            first_s = self._first_heartbeats_s.setdefault(name, heartbeat.at_s)
            self.deadline_s = max(self.deadline_s, first_s + heartbeat.timeout_s)
            if heartbeat.at_s > first_s:
                beating.append(name)
        if len(beating) < len(self._before.agents):
            silent = ", ".join(name for name in self._before.agents if name not in beating)
            return f"no heartbeats come from {silent}"
        has_results = signs_in(activity).has_results and activity.results_s[-1] > self._began_s
        if self._before.has_any_results and not has_results:
            return f"the model gives no results: {activity.why_no_results or 'it gets no readings'}"
        return ""


async def wait_for_signs(before: SignsOfWork, start_s: float, activity_file: Path) -> str:
    """Wait until the rover works as before. Return what is still missing at the deadline, or an empty string."""
    trial = UpdateTrial(before, start_s, time.monotonic())
    while True:
        activity = read_activity(activity_file)
        missing = trial.what_is_missing(activity) if activity else "the device is not running"
        if not missing or time.monotonic() > trial.deadline_s:
            return missing
        await asyncio.sleep(CHECK_S)
