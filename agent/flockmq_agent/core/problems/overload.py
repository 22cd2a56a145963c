"""Names the CPU as the cause when a device cannot keep up. Its symptoms look like those of a poor network."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.reports.fields import DeviceReport
    from flockmq_agent.core.reports.process_usage import LoopLoad

BUSY_FRACTION: Final = 0.9
"""The fraction of the time in which an event loop that cannot keep up runs, or waits for a core. An estimate."""
LATE_MS: Final = 100.0
"""The round trip at which a busy device is a whole scan behind."""
LASTS_S: Final = 8.0
"""How long an overload must last. It is listed before the slow links that it causes would be."""


def overload_problems(
    report: DeviceReport, load: LoopLoad, *, lags: bool
) -> Iterator[ProblemFinding]:
    """Yield a problem if the event loop is never idle or lags, and a link is late or a command has its fallback.

    A loop may lag although it seems idle, since the kernel does not count the time for which a process is stopped.
    """
    is_late = any(link.established and (link.rtt_ms or 0) > LATE_MS for link in report.links)
    is_busy = sum(load) >= BUSY_FRACTION
    if (is_busy or lags) and (is_late or any(command.why for command in report.commands)):
        do = "use a faster board, scan less often, or move subscribers and programs to another device"
        if load.waiting > load.running:
            do = "stop other programs on this machine, or give flockmq a core of its own"
        why = f"flockmq runs for {load.running:.0%} of the time, and waits for a core for {load.waiting:.0%}"
        if not is_busy:
            why = f"most timers run late, although {why}"
            do = "raise the CPU limit of its container or service, or stop whatever else is delaying it"
        yield ProblemFinding("cpu", "the CPU cannot keep up", why, do, after_s=LASTS_S)


def blame_cpu(findings: Sequence[ProblemFinding]) -> Iterator[ProblemFinding]:
    """Yield the findings without the slow links of overloaded devices, whichever end has found them."""
    overloaded = {finding.device for finding in findings if finding.kind == "cpu"}
    for finding in findings:
        is_slow_link = finding.kind == "link" and finding.what.endswith("is slow")
        if not (is_slow_link and overloaded & {finding.device, finding.about}):
            yield finding
