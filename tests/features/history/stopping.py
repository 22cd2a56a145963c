"""A robot that records its stops, and a gate whose camera sees for it."""

import contextlib
import json

from flockmq.testing import LocalFleet
from tests.features.hall.commands import robots
from tests.support.waiting import until

CAMERA = {"observers": {"door": {"covers": [[-6, -6], [6, -6], [6, 6], [-6, 6]]}}}


@contextlib.asynccontextmanager
async def hall_after_a_stop(models, **gate_tables):
    """Yield the fleet and the gate, after the robot's model has stopped for a person who has left since."""
    config = robots.settings(models, fallback=1.2, min=1.0, max=2.0, safe="low", age_max_ms=2_000)
    config["model"]["inputs"] = {"x": ["floor/map/nearest.person.distance_m"]}
    config |= {"floor": {"pose": [0, 0, 0]}, "history": {"readings": False}}
    manifest = robots.version(models, 1)
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate", "floor": CAMERA} | gate_tables)
        robot = await fleet.add_device(config)
        await robot.publish_model(manifest)

        def gives(value, *sightings):
            gate.node.publish_nowait("local/flockmq/scan/door", json.dumps(sightings).encode())
            status = robots.status(robot)
            return status["value"] == value and not status["why"]

        await until(lambda: gives(1.0, {"kind": "person", "x": 0.75, "y": 0}), "the stop")
        await until(lambda: gives(2.0), "full speed")
        yield fleet, gate
