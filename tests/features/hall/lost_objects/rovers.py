"""Devices with a rover's map. A model cannot run on virtual time, so tests read its inputs themselves."""

from unittest.mock import patch

from flockmq_agent.core.config.device_config import Config
from flockmq_agent.inference.local.field_inputs import make

FLOOR = {"pose": "pose", "body": {"kind": "rover", "radius_m": 0.2}}
INPUTS = {
    "samples": {"nearest": 3, "kinds": ["sample"], "skip_taken": True},
    "rovers": {"nearest": 3, "kinds": ["rover"]},
}


async def start_rovers(fleet, *names, is_restart=False, **floor):
    for name in names:
        with patch.object(Config, "keeps_lost_robots", new=True):
            if is_restart:
                await fleet.restart(name)
            else:
                await fleet.add_device({"device": name, "floor": FLOOR | floor})
        needs = make(name, {"inputs": INPUTS}).floor.needs
        fleet.device(name).world.floor_state.needs.update(needs)
