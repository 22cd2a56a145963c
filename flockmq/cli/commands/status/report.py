"""`flockmq status`: fetches a device's report, and prints it.

The device publishes the report, retained, on its own broker. Any program on the device can publish there too, and
another release may write other fields, so missing fields are treated as empty.
"""

from __future__ import annotations

from flockmq.cli.connection.connect import WAIT_S, Target, decoded, first_payload
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.local_topics import NODE_TOPIC, STATUS_TOPIC
from flockmq_agent.contract.payloads.problem import ROUTINE
from flockmq_agent.core.problems.report_problems import report_problems
from flockmq_agent.core.reports.fields import DeviceReport


async def status(target: Target, *, as_json: bool, only_check: bool = False) -> int:
    """Print a device's latest report. Return the exit status: 1 if `only_check` is set and a problem is not routine.

    Raises:
        NoDevice: No flockmq broker answers, or the report is another device's.
    """
    report, payload = await fetch_report(target)
    if as_json:
        print_line(payload.decode())
    else:
        from flockmq.cli.commands.status.summary import render, render_problems  # noqa: PLC0415 - rich takes 60 ms to import
        from flockmq.cli.output.tables import console_for_tables  # noqa: PLC0415 - rich takes 60 ms to import

        (render_problems if only_check else render)(report, console_for_tables())
    problems = report_problems(report) if only_check else ()
    return int(any((problem.kind, problem.about) not in ROUTINE for problem in problems))


async def fetch_report(target: Target) -> tuple[DeviceReport, bytes]:
    """Return a device's latest report, decoded and as received.

    Raises:
        NoDevice: No flockmq broker answers, or the report is another device's.
    """
    payload = await first_payload(target, [STATUS_TOPIC, NODE_TOPIC], WAIT_S)
    if payload is None:
        raise NoDevice(
            f"the broker on {target} has published no {STATUS_TOPIC} within {WAIT_S:.0f} s, so it is not a flockmq "
            "broker; set the address of the device with --host and --port"
        )
    return read_report(target, payload), payload


def read_report(target: Target, payload: bytes) -> DeviceReport:
    """Decode a report.

    Raises:
        NoDevice: The report is invalid, or is another device's.
    """
    problem = f"the broker on {target} sent an invalid device report: {{}}; does another program publish there?"
    report = decoded(payload, DeviceReport, problem)
    if target.tls is not None and target.tls.device != report.device:
        raise NoDevice(
            f"the certificate on {target} belongs to {target.tls.device}, but the report to {report.device}; "
            "does another program publish there?"
        )
    return report
