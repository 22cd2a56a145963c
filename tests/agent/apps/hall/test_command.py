"""The options of `flockmq demo hall`. tests/project/docs/test_demo_doc.py runs the whole demo."""

import socket
import subprocess

import pytest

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
