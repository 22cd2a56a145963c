"""The options of `flockmq demo hall`. tests/project/docs/guide/test_demo.py runs the whole demo."""

import json
import os
import socket
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import pytest

from flockmq.cli.apps.demo.ports import TLS_PORT_OFFSET
from flockmq.cli.apps.demo.steps import Step
from flockmq.cli.apps.hall.command import HallOptions, _Demo
from flockmq.cli.apps.hall.referee import Referee, Violation
from flockmq.cli.apps.hall.simulation import Hall
from tests.support.ports import free_ports
from tests.support.program import OWN_CPU_SHARE, PROGRAM

UNGUARDED = """
import sys
from flockmq.cli.apps.hall import command, fleet

shipped = fleet.device_toml
fleet.device_toml = lambda *arguments: shipped(*arguments).replace("watched =", "watched = false #")
options = command.HallOptions(headless=True, json_output=True, calm=True, port=int(sys.argv[1]))
sys.exit(command.demo(options))
"""


def refusal(*arguments):
    ended = subprocess.run(
        [*PROGRAM, "demo", *arguments], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 2
    return ended.stderr


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["hall", "--stages"], "flockmq demo city"),
        (["hall", "--speed", "2"], "flockmq demo city"),
        (["swarm", "--stages"], "flockmq demo city"),
        (["swarm", "--seed", "2"], "flockmq demo hall"),
        (["--stages"], "flockmq demo city"),
        (["--seed", "2"], "flockmq demo hall"),
        (["hal"], "hall"),
    ],
)
def test_wrong_demo_is_refused_with_the_right_one(arguments, advice):
    assert advice in refusal(*arguments)


@pytest.mark.slow
def test_port_in_use_is_named_with_its_device():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert f"port {port} of 127.0.0.1, which camera-1 needs" in refusal(
            "hall", "--port", str(port)
        )


@pytest.mark.parametrize(
    ("happened", "verdict"),
    [(True, "All steps have succeeded."), (False, "These steps did not happen: network-heals.")],
)
def test_summary_has_the_close_calls_and_names_failed_steps(happened, verdict):
    steps = [Step("robots-crawl", True, 1.0), Step("network-heals", happened, 2.0)]
    measured = {"with_sharing": {"close_calls": 2, "driven_m": 120.4}}
    measured["without_sharing"] = {"close_calls": 2, "driven_m": 86}
    lines = _Demo(HallOptions(headless=True), 0, steps, measured)._summary().splitlines()
    assert (lines[1], lines[-1]) == ("Close calls with sharing: 2 in 120 m.", verdict)
    assert "drove 1.40 times as far" in lines[3]


@pytest.mark.parametrize("violations", [0, 1])
async def test_violation_fails_the_check_although_every_step_has_happened(monkeypatch, violations):
    monkeypatch.setattr(_Demo, "_with_fleet", AsyncMock())
    monkeypatch.setattr("flockmq.cli.apps.hall.command.SignalHandler", lambda: Mock(signal=None))
    referee = Referee(Hall(1))
    referee.violations += [Violation("watched-ground", "robot-1", 3.0, 1.5, 0.25)] * violations
    steps = [Step("robots-crawl", True, 1.0)]
    assert await _Demo(HallOptions(headless=True), 0, steps, {}, [referee]).run() == violations


@pytest.mark.slow
@pytest.mark.demo
def test_demo_without_a_terminal_ends_with_its_figures(tmp_path):
    port = free_ports(10, beside=TLS_PORT_OFFSET)
    ended = subprocess.run(
        [*PROGRAM, "demo", "hall", "--calm", "--seconds", "1", "--port", str(port)],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=400,
        env=os.environ | {"TMPDIR": str(tmp_path)}, **OWN_CPU_SHARE,
    )  # fmt: skip
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "Close calls without sharing: " in ended.stdout
    assert ended.stdout.endswith("All steps have succeeded.\n")
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.demo
def test_real_robots_without_watched_fail_the_check():
    command = [sys.executable, "-c", UNGUARDED, str(free_ports(10, beside=TLS_PORT_OFFSET))]
    ended = subprocess.run(command, capture_output=True, text=True, check=False, **OWN_CPU_SHARE)
    violations = json.loads(ended.stdout.splitlines()[-1])["violations"]
    assert "watched-ground" in {each["invariant"] for each in violations}
    assert ended.returncode == 1
