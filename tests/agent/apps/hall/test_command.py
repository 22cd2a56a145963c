"""The options of `flockmq demo hall`. tests/project/docs/test_demo_doc.py runs the whole demo."""

import socket
import subprocess

import pytest

from flockmq_agent.apps.hall.command import HallOptions, _Demo
from flockmq_agent.apps.hall.story import Step
from tests.support.program import PROGRAM


def refusal(*arguments):
    ended = subprocess.run(
        [*PROGRAM, "demo", *arguments], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 2
    return ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["hall", "--stages"], "flockmq demo city"),
        (["hall", "--speed", "2"], "flockmq demo city"),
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
    [(True, "Every step has happened."), (False, "These steps did not happen: network-heals.")],
)
def test_summary_has_the_close_calls_and_names_failed_steps(happened, verdict):
    steps = [Step("robots-crawl", True, 1.0), Step("network-heals", happened, 2.0)]
    measured = {"with_sharing": {"close_calls": 2, "driven_m": 120.4}}
    lines = _Demo(HallOptions(headless=True), 0, steps, measured)._summary().splitlines()
    assert lines[1:] == ["Close calls with sharing: 2 in 120 m.", verdict]
