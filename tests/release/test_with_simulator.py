"""`with-simulator`, which connects the agents in Compose to their shared simulator, without containers."""

import runpy
import socket
import subprocess
import sys
import threading

import pytest

from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S

PROGRAM = ROOT / "deploy/compose/with_simulator.py"


def run(*arguments):
    return subprocess.check_output([sys.executable, PROGRAM, *arguments], timeout=DEADLINE_S)


def test_folder_without_a_simulator_runs_only_its_agent(tmp_path):
    (tmp_path / "agent.py").write_text(
        "import os, sys; print(sys.argv[1:], os.environ.get('FLOCKMQ_SIMULATOR_PORT'))"
    )
    assert run(tmp_path / "agent.py", "r1") == b"['r1'] None\n"
    assert run(tmp_path / "shared_simulator.py") == b""


@pytest.fixture
def program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a Unix socket must be short
    return runpy.run_path(PROGRAM)["forward"].__globals__


@pytest.fixture
def agent(program):
    """An agent's connection, which is forwarded to the socket `simulator`."""
    own, forwarded = socket.socketpair()
    own.settimeout(DEADLINE_S)
    forwarding = threading.Thread(target=program["forward"], args=(forwarded, "simulator"))
    with own:
        yield own, forwarding
    forwarding.join()


def test_connection_waits_for_a_restarting_simulator_and_ends_with_it(program, agent):
    connection, forwarding = agent
    program["listen"]("simulator").close()  # its file stays
    forwarding.start()
    connection.sendall(b"?")
    with program["listen"]("simulator") as server, server.accept()[0] as simulator:
        assert simulator.recv(1) == b"?"
        simulator.sendall(b"!")
    assert (connection.recv(1), connection.recv(1)) == (b"!", b"")


def test_simulator_that_never_listens_is_reported(program, agent, capsys):
    connection, forwarding = agent
    program["CONNECT_S"] = 0
    forwarding.start()
    assert connection.recv(1) == b""
    assert "does not listen at FLOCKMQ_SIMULATOR_PORT" in capsys.readouterr().err
