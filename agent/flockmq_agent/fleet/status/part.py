"""The part that collects the reports and problems of all parts, and publishes them for `flockmq status`."""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.local_topics import STATUS_TOPIC
from flockmq_agent.core.parts.base import Part, Reported
from flockmq_agent.core.problems.device_problems import DeviceProblems, free_share
from flockmq_agent.core.reports.builder import device_report

if TYPE_CHECKING:
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Runs
    from flockmq_agent.core.parts.supervisor import Home

__all__ = ["DeviceReports"]

STATUS_S: Final = 1.0
"""Interval between two reports."""


class DeviceReports(Part):
    """Collects and publishes the report of one device."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._created_s = time.monotonic()
        self.known = DeviceProblems(home.world)
        """The problems that the device knows of."""

    def runs(self) -> Runs:
        return {"status": self._publish}

    def resources(self, resources: Resources) -> Resources:
        return msgspec.structs.replace(resources, problems=self.known.to_tell())

    def collect(self) -> dict[str, Any]:
        """Return the whole report."""
        home = self._home
        uptime_s = time.monotonic() - self._created_s
        report: dict[str, Any] = device_report(home.node.statistics(), home.world, uptime_s)
        home.parts.report(report)
        report = msgspec.to_builtins(report, enc_hook=str)
        report["disk_free"] = free_share(home.config.state)
        report["problems"] = msgspec.to_builtins(self.known.look(report, home.parts.problems()))
        return report

    async def _publish(self) -> None:
        while True:
            report = self.collect()
            self._home.here.publish_local(STATUS_TOPIC, report)
            self._home.parts.tell(Reported(report))
            await asyncio.sleep(STATUS_S)
