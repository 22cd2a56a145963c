"""The buttons of a swarm's page."""

from unittest.mock import AsyncMock

from flockmq_agent.apps.demo.device_messages import FaultRequested
from flockmq_agent.apps.demo.scenario import FaultInjection
from flockmq_agent.apps.swarm.drills import perform
from flockmq_agent.apps.swarm.fleet import SwarmFleet
from flockmq_agent.apps.swarm.folder import SwarmFolder
from flockmq_agent.apps.swarm.layout import Ports
from tests.support.paths import ROOT


async def test_button_rolls_back_the_model_that_drives(tmp_path):
    folder, ports = SwarmFolder(ROOT / "deploy/swarm"), Ports(*[1] * len(Ports._fields))
    fleet = SwarmFleet(tmp_path, folder, {"r1": ports}, revive=False)
    fleet.operate = AsyncMock()
    await perform(FaultRequested(FaultInjection.ROLL_BACK, ""), fleet, print)
    fleet.operate.assert_awaited_once_with("r1", "model", "rollback", "drive")
