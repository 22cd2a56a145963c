"""The agent of deploy/swarm, at a device with any name and site."""

import sys

import pytest

from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import flockmq, run_cli, running, started


@pytest.mark.slow
def test_agent_asks_for_name_and_site_and_prints_refusals(tmp_path):
    port = free_ports(1)
    (tmp_path / "device.toml").write_text(
        f"device = 'scout'\nsite = 'farm'\n[broker]\nport = {port}"
    )
    command = [sys.executable, "-u", ROOT / "deploy/swarm/agent.py", "other", str(port)]
    with running("run", cwd=tmp_path), started(command) as agent:
        assert "this is scout of site farm\n" in agent.stdout
        topic = "flock/v1/farm/sensor/scout/pose"
        assert "x_m" in flockmq("sub", "-p", port, "-C", 1, topic).out
        run_cli("pub", "-p", port, "local/flockmq/count/samples/add", "many")
        assert any(line.startswith("refused:") and "many" in line for line in agent.stdout)
