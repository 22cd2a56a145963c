"""The watchdog ends an agent that hangs, and no other."""

import sys

import pytest

from flockmq.cli.board.watchdog import HangDetector, supervise
from flockmq_agent.core.reports.activity import Activity, LastHeartbeat


def restarted_at(last_heartbeats, *, timeout_s=5, device_pause=()):
    """Return the second in which an agent that starts at 0 is restarted."""
    detector = HangDetector(restart_after_s=10, start_s=60, now_s=0)
    for now_s in range(300):
        heartbeats = {
            name: LastHeartbeat(at_s, timeout_s, now_s - at_s > timeout_s)
            for name, at_s in last_heartbeats(now_s).items()
        }
        if now_s not in device_pause and detector.why_hanging(Activity(now_s, heartbeats)):
            return now_s
    return None


def silent_from_20(now_s):
    return {"pump": min(now_s, 20)}


def test_silent_agent_is_restarted_but_not_before_its_own_timeout():
    assert restarted_at(silent_from_20) == 31
    assert restarted_at(silent_from_20, timeout_s=100) == 121


def test_another_programs_heartbeats_do_not_hide_the_silence():
    assert restarted_at(lambda now_s: silent_from_20(now_s) | {"camera": now_s}) == 31


def test_agent_has_start_s_for_its_first_heartbeat_and_after_a_goodbye():
    assert restarted_at(lambda _: {}) == 61
    assert restarted_at(lambda now_s: {"pump": now_s} if now_s <= 20 else {}) == 81


def test_heartbeat_of_the_previous_process_does_not_count():
    assert restarted_at(lambda _: {"pump": -1}) == 61
    assert restarted_at(lambda now_s: {"old-name": -1, "pump": now_s}) is None


def test_agent_is_not_blamed_for_a_pause_of_its_device():
    assert restarted_at(silent_from_20, device_pause=range(21, 100)) == 161


HANGING = """
import asyncio, pathlib, signal, sys, time
signal.signal(signal.SIGINT, signal.{handler})
async def main():
    try:
        pathlib.Path(sys.argv[1]).write_text('{{"at_s": 2}}')
        time.sleep(3600)
    finally:
        print("stopped")
asyncio.run(main())
"""
"""Once it is about to block, it writes the device's file, which says that its time is over."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "output"), [("default_int_handler", "stopped\n"), ("SIG_IGN", "")]
)
def test_blocked_agent_reaches_its_finally_or_is_killed(tmp_path, capfd, handler, output):
    file = tmp_path / "activity.json"
    command = [sys.executable, "-uc", HANGING.format(handler=handler), str(file)]
    assert supervise(command, HangDetector(1, 1, now_s=0), file) == 1
    assert capfd.readouterr().out == output


def test_agent_that_ends_gives_the_service_its_status(tmp_path):
    assert supervise(["sh", "-c", "exit 7"], HangDetector(1, 1, now_s=0), tmp_path / "none") == 7
