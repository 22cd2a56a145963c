"""A run of the demo: its end, and what operators ask for on the pages."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from flockmq.cli.apps.city import run
from flockmq.cli.apps.city.measure.ledger import EventLedger
from flockmq.cli.apps.city.measure.recorder import Recorder
from flockmq.cli.apps.city.measure.result import RunOutcome
from flockmq.cli.apps.city.plan import DEVICES
from flockmq.cli.apps.city.run import DemoRun
from flockmq.cli.apps.demo.device_messages import FaultRequested, GetStatus, ModelActive
from flockmq.cli.apps.demo.fleet.device_process import DeviceCommandError, DeviceProcess
from flockmq.cli.apps.demo.scenario import FaultInjection, ScenarioAction


async def test_network_is_joined_again_if_a_device_is_killed_during_the_cut(monkeypatch):
    monkeypatch.setattr(run, "CUT_S", 0)
    acts, events = [], []

    async def perform(act):
        acts.append(act)
        if act is ScenarioAction.CUT:
            raise DeviceCommandError("j-1-2 was killed")

    fleet = SimpleNamespace(perform=perform, all_back=True)
    demo = DemoRun(
        fleet,
        None,
        SimpleNamespace(print_event=events.append),
        steps=(),
        seconds=None,
        outcome=SimpleNamespace(began_ns=0),
        port=1,
    )
    await demo._perform_drill(FaultRequested(FaultInjection.CUT, ""), set())
    assert acts == [ScenarioAction.CUT, ScenarioAction.HEAL]
    assert events[-1] == "cut the network: j-1-2 was killed"


async def test_network_is_joined_again_however_long_a_killed_device_takes(monkeypatch):
    for limit in ("CUT_S", "LINK_S", "CHECK_INTERVAL_S", "UPDATE_INTERVAL_S"):
        monkeypatch.setattr(run, limit, 0)
    acts, events = [], []

    async def perform(act):
        acts.append(act)
        if acts == [ScenarioAction.CUT]:
            fleet.all_back = False
        elif acts == [ScenarioAction.CUT, ScenarioAction.HEAL]:
            raise DeviceCommandError("j-1-2 was killed")

    def print_event(text):
        events.append(text)
        if sum("did not restart" in event for event in events) == 2:
            fleet.all_back = True

    fleet = SimpleNamespace(perform=perform, all_back=True)
    links = SimpleNamespace(up=lambda: {tuple(sorted(link)) for link in run.LINKS})
    recorder = SimpleNamespace(ledger=SimpleNamespace(links=links))
    screen = SimpleNamespace(print_event=print_event)
    outcome = SimpleNamespace(began_ns=0)
    demo = DemoRun(fleet, recorder, screen, steps=(), seconds=None, outcome=outcome, port=1)
    await demo._perform_drill(FaultRequested(FaultInjection.CUT, ""), set())
    assert acts == [ScenarioAction.CUT, ScenarioAction.HEAL, ScenarioAction.HEAL]


async def test_run_ends_after_a_restarted_device_has_its_history_back(monkeypatch):
    """Its world may be right before, since it needs only the newest event of each obstacle."""
    monkeypatch.setattr(run, "CHECK_INTERVAL_S", 0)
    now_ns = time.monotonic_ns()
    ledger = EventLedger(DEVICES, ttl_ns=3600 * 10**9)
    recorder = Recorder(DEVICES, ledger)
    recorder.active = dict.fromkeys(DEVICES, ModelActive("speed", "1", "0"))
    ledger.acknowledged("j-1-1/car/1/present", "j-1-1", now_ns, now_ns)
    for device in DEVICES[1:]:
        ledger.applied(device, "j-1-1/car/1/present", "j-1-1", now_ns, rebuild=False)
    ledger.end_fault(ledger.killed("j-1-2", now_ns), now_ns)
    asked, outcome = 0, RunOutcome(now_ns)

    async def digests():
        nonlocal asked
        asked += 1
        return dict.fromkeys(DEVICES, "same")

    screen = SimpleNamespace()
    demo = DemoRun(
        SimpleNamespace(digests=digests), recorder, screen, steps=(), seconds=None, outcome=outcome, port=1
    )  # fmt: skip
    waiting = asyncio.create_task(demo._wait_for_agreement())
    for _ in range(5):
        await asyncio.sleep(0)
    assert asked == 0
    ledger.applied("j-1-2", "j-1-1/car/1/present", "j-1-1", now_ns, rebuild=True)
    await waiting
    assert asked == 1
    assert outcome.converged(DEVICES)  # later digests might differ for a moment


async def test_command_that_cannot_be_sent_waits_for_no_answer():
    """Otherwise asyncio would print an error when the device is killed."""

    def write(command):
        raise DeviceCommandError(f"no {command}")

    process = SimpleNamespace(_number=0, _answers={}, _write=write)
    with pytest.raises(DeviceCommandError):
        await DeviceProcess.ask(process, GetStatus)
    assert process._answers == {}
