"""The part that writes the file of `core/reports/activity.py`, with each report of the device."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import os
import time
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.local_topics import OPERATOR_CAUSE, START_CAUSE
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ReportEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.reports.activity import VARIABLE, Activity
from flockmq_agent.operations.agents import LocalAgents

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered


class ActivityPart(Part):
    """Records the heartbeats and results of one rover."""

    def __init__(self, context: PartContext) -> None:
        self._path = Path(os.environ[VARIABLE])
        self._agents = context.parts.require(LocalAgents)
        self._own_results = (
            f"flock/v1/{context.local_device.site}/inference/{context.local_device.device}/"
        )
        self._has_new_result = False
        self._withheld = 0
        self._results_s: deque[float] = deque(maxlen=2)
        self._error = ""

    def listens(self) -> Listeners:
        return {"inference": self._on_result, ReportEvent: self._write}

    def problems(self) -> Iterator[ProblemFinding]:
        if self._error:
            yield ProblemFinding(
                "activity", "the board cannot supervise its agent", self._error,
                f"free some space in {self._path.parent}, and restart the device",
            )  # fmt: skip

    def _on_result(self, message: Delivered, _: object) -> None:
        if message.topic.startswith(self._own_results) and message.payload and not message.rebuild:
            self._has_new_result = True

    def _write(self, event: ReportEvent) -> None:
        now_s, report = time.monotonic(), event.report
        withheld = report["worker"]["withheld"] if report.get("follows") else 0
        if self._has_new_result or withheld > self._withheld:
            self._results_s.append(now_s)
        self._has_new_result, self._withheld = False, withheld
        activity = Activity(
            now_s,
            self._agents.last_heartbeats(),
            tuple(self._results_s),
            _why_no_results(report),
            is_withheld=not {OPERATOR_CAUSE, START_CAUSE}.isdisjoint(
                report.get("stop_reasons", ())
            ),
        )
        temporary = self._path.with_suffix(".next")
        try:
            temporary.write_bytes(msgspec.json.encode(activity))
            temporary.chmod(0o644)  # the watchdog runs as the agent's user
            temporary.replace(self._path)
        except OSError as error:
            self._error = f"{self._path} cannot be written: {error.strerror}"
        else:
            self._error = ""


def _why_no_results(report: Mapping[str, Any]) -> str:
    """Return what a report says against results. The list of problems would name it only after some time."""
    name = report.get("follows")
    if not name:
        return "the configuration has no [model]"
    if name not in report["models"]:
        return f"no version of {name} is published"
    worker = report["worker"]
    return str(worker["problem"] or report["models"][name]["reason"] or worker["last_failure"])
