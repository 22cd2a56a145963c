"""The commands of docs/features/sites.md join two sites."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import DEADLINE_S

PAGE = (ROOT / "docs/features/sites.md").read_text()
TRY = PAGE.partition("## Try it on one machine\n")[2].partition("\n## ")[0]


@pytest.mark.slow
@needs_mosquitto
def test_two_sites_are_joined_on_one_machine(tmp_path):
    """As shown, but on free ports, until both sites and one message of the other one are there."""
    settings, commands = re.findall(r"```(?:toml|sh)\n(.*?)```", TRY, re.DOTALL)
    first = free_ports(3)
    for port in (1883, 1884, 1885):
        settings = settings.replace(f"port = {port}", f"port = {first + port - 1883}")
        commands = commands.replace(str(port), str(first + port - 1883))
    settings = settings.replace('host = "127.0.0.1"', f'host = "127.0.0.1"\nport = {first}')
    (tmp_path / "north.toml").write_text(settings)
    sites = next(
        line for line in commands.splitlines() if line.startswith("flockmq status --sites")
    )
    again = f"until {sites} | grep -cE '^[a-z]+ +there ' | grep -q 2; do sleep 0.3; done"
    commands = (
        commands.replace("sleep 5\n", "")
        .replace(sites, again)
        .replace("mosquitto_sub", "mosquitto_sub -C 1")
    )
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with subprocess.Popen(
        ["bash", "-c", commands],
        cwd=tmp_path,
        env={**os.environ, "PATH": path},
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            line = next(line for line in shell.stdout if line.startswith("flock/v1/"))
            assert shell.wait(DEADLINE_S) == 0
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
    assert line.startswith("flock/v1/north/heartbeat/north-1 {")
