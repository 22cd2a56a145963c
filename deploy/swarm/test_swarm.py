"""Tests the swarm with its real agent, config file and model. Run it with `pytest`."""

import asyncio
import math
from pathlib import Path

from flockmq.testing import LocalSwarm

POSE = "flock/v1/+/sensor/r1/pose"


def test_rock_that_a_neighbour_reports_slows_a_rover() -> None:
    async def story() -> None:
        async with LocalSwarm(Path(__file__).parent, devices=2) as swarm:
            await swarm.publish_model("1")
            pose = await swarm.wait_for("r1", POSE, lambda pose: pose["speed_mps"] > 0.1)

            x_m = pose["x_m"] + math.cos(pose["heading_rad"])  # one metre ahead of r1
            y_m = pose["y_m"] + math.sin(pose["heading_rad"])
            await swarm.device("r2").report_obstacle("boulder", "rock", x_m, y_m)
            await swarm.wait_for("r1", POSE, lambda pose: 0 < pose["speed_mps"] < 0.05)

    asyncio.run(story())
