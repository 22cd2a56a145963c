"""Implements `flockmq demo city`: options, clean-up and exit status.

Ctrl-C ends a live demo with its figures so far and status 0. With `--headless`, or for any other signal, the status is
128 plus the signal. In a live demo, a device killed by the user is restarted, like the device that the scenario kills;
in a headless run, the run ends with an error. Without a terminal, a live demo prints one line for each event. In every
case the devices are stopped and their directory is removed.

The demo needs a process of its own, since it handles SIGINT, SIGTERM and SIGHUP.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from typing import Final

import orjson

from flockmq.cli.apps.city.device_fleet import DeviceFleet
from flockmq.cli.apps.city.measure.ledger import EventLedger
from flockmq.cli.apps.city.measure.procfs import own_start_ns
from flockmq.cli.apps.city.measure.recorder import Recorder
from flockmq.cli.apps.city.measure.result import (
    RunOutcome,
    build,
    format_interrupted,
    format_result,
    has_passed,
)
from flockmq.cli.apps.city.plan import (
    DEVICES,
    TRACE_OFFSET_S,
    TTL_MS,
    DevicePlan,
    fleet_plan,
)
from flockmq.cli.apps.city.run import DemoRun
from flockmq.cli.apps.city.screen import LiveTable, TextLines
from flockmq.cli.apps.demo.ports import first_port
from flockmq.cli.apps.demo.process import SignalHandler, exit_status, write_line
from flockmq.cli.apps.demo.scenario import ScenarioAction, timeline
from flockmq_agent.core.config.paths import temporary_folder

HEADLESS_S: Final = 30.0
"""Default duration of a headless run."""
LIVE_ROUND_S: Final = 60.0
"""Length of the scenario in a live demo without a time limit."""


def demo(
    *,
    headless: bool = False,
    seconds: float | None = None,
    json_output: bool = False,
    calm: bool = False,
    speed: float = 10.0,
    stages: bool = False,
    port: int | None = None,
) -> int:
    """Run five devices on loopback.

    Args:
        headless: Show no live table. Without a terminal there is none anyway.
        seconds: Duration; None for 30 s if headless, otherwise until Ctrl-C.
        json_output: Print the result as one JSON object, in the last line of standard output.
        calm: Cause no faults.
        speed: Trace seconds per second.
        stages: Run one device's model in three stages, on three devices.
        port: Port of the first device; the others follow. None for the first free ones.

    Returns:
        The exit status.
    """
    if headless and seconds is None:
        seconds = HEADLESS_S
    return exit_status(
        lambda: asyncio.run(
            _demo(
                fleet_plan(first_port(DEVICES, port)),
                headless=headless,
                seconds=seconds,
                json_output=json_output,
                calm=calm,
                speed=speed,
                stages=stages,
            )
        )
    )


async def _demo(
    plans: tuple[DevicePlan, ...],
    *,
    headless: bool,
    seconds: float | None,
    json_output: bool,
    calm: bool,
    speed: float,
    stages: bool,
) -> int:
    stopped_by = SignalHandler()
    recorder = Recorder(DEVICES, EventLedger(DEVICES, TTL_MS * 1_000_000))
    outcome = RunOutcome(own_start_ns())
    try:
        with temporary_folder("flockmq-demo-") as directory:
            started_ms = time.time_ns() // 1_000_000 - int(TRACE_OFFSET_S * 1000 / speed)
            fleet = DeviceFleet(
                plans,
                directory,
                recorder,
                speed=speed,
                started_ms=started_ms,
                revive=not headless,
                in_stages=stages,
            )
            steps = timeline(seconds or LIVE_ROUND_S, calm=calm)
            if stages:
                steps = tuple(step for step in steps if step.act is not ScenarioAction.NEW_MODEL)
            try:
                with TextLines() if headless or not sys.stdout.isatty() else LiveTable() as screen:
                    await DemoRun(
                        fleet,
                        recorder,
                        screen,
                        steps=steps,
                        seconds=seconds,
                        outcome=outcome,
                        port=plans[0].port,
                        page="" if headless else plans[0].page,
                    ).run()
            finally:
                await fleet.stop()
    except asyncio.CancelledError:
        if stopped_by.signal is None:
            raise
        ended = stopped_by.signal
        if headless or ended != signal.SIGINT:
            return 128 + ended
        if outcome.began_ns:
            outcome.ended_ns = outcome.compared_ns = time.monotonic_ns()
            result = build(DEVICES, recorder, outcome)
            write_line(orjson.dumps(result).decode() if json_output else format_interrupted(result))
        return 0
    result = build(DEVICES, recorder, outcome)
    write_line(orjson.dumps(result).decode() if json_output else format_result(result))
    return 0 if has_passed(result) else 1
