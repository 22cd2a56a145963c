"""Extracts the problem list from a report, or derives it if the reporting release has none."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.problems.problem_list import ProblemList

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.problem import Problem
    from flockmq_agent.core.reports.fields import DeviceReport


def report_problems(report: DeviceReport) -> tuple[Problem, ...]:
    """Return all problems, worst first. Brokers without an agent send no list."""
    if report.problems is not None:
        return report.problems
    states = {name: "up" if is_up else "lost" for name, is_up in report.peers.items()}
    lost = [
        ProblemFinding("device", "is lost", device=name)
        for name, state in states.items()
        if state == "lost"
    ]
    own = (
        finding._replace(device=finding.device or report.device)
        for finding in own_problems(report, states)
    )
    findings = [
        finding._replace(after_s=0.0)
        for finding in (*lost, *own)
        if finding.after_s <= report.uptime_s
    ]
    return ProblemList().update(findings, report.uptime_s)
