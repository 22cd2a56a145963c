"""An agent's operations count once while its device is killed, upgraded, and taken back."""

import contextlib
import signal
import sys

import pytest

from tests.support.ports import free_ports
from tests.support.program import device, output_of, poll_until, report, started
from tests.support.releases import LAST, environment

pytestmark = pytest.mark.slow

HARDWARE = """
class Rover:
    def __init__(self, name): pass
    def drive(self): pass
    def stop(self): pass
"""
AGENT = """
from pathlib import Path
from rover_control import Agent, run

class Driver(Agent):
    def sense(self, report):
        for file in Path().glob("*.sample"):
            report.add_to_count("taken")
            file.unlink()

run(Driver)
"""


def test_agent_loses_nothing_and_works_with_a_device_of_either_release(tmp_path):
    def sample():
        (file := tmp_path / "one.sample").touch()
        poll_until(file.exists, lambda exists: not exists)

    def expect(total):
        ask = "sub", "-p", port, "-C", 1, "-W", 5, "local/flockmq/count/taken"
        poll_until(lambda: output_of(*ask).split()[-1], str(total).__eq__)
        assert not [each for each in report(port)["problems"] if each["kind"] == "operation"]

    @contextlib.contextmanager
    def running(**release):
        with device(config, cwd=tmp_path, **release) as (process, *_):
            yield process
            process.kill()

    port, config = free_ports(1), tmp_path / "device.toml"
    config.write_text(f'device = "r1"\nstate = "state"\n[broker]\nport = {port}\n')
    (tmp_path / "hardware.py").write_text(HARDWARE)
    (tmp_path / "agent.py").write_text(AGENT)
    old = {
        "program": [sys.executable, "-P", "-m", "flockmq"],
        "env": environment(LAST, tmp_path / "release"),
    }
    with started([sys.executable, "agent.py", "r1", str(port)], cwd=tmp_path) as agent:
        with running(**old):
            sample()
            expect(1)
        with running() as process:
            sample()
            expect(2)
            process.send_signal(signal.SIGSTOP)
            sample()
            sample()
        with running():
            expect(4)
        with running(**old):
            sample()
            expect(5)
        with running() as process:
            sample()
            expect(6)
            process.send_signal(signal.SIGSTOP)
            sample()
            sample()
            agent.terminate()
            assert "of the agent's operations, so they may be lost" in agent.stdout.read()
