"""A real model in a hall whose reports are sampled."""

import json

import pytest

from flockmq.testing import LocalFleet
from tests.features.hall.commands import robots
from tests.features.history.stopping import CAMERA
from tests.support.waiting import until

YARD = {"observers": {"door": {"covers": [[30, -6], [40, -6], [40, 6], [30, 6]]}}}


@pytest.mark.slow
async def test_model_reads_a_sampled_observer_once_it_has_the_nearest_person(tmp_path):
    config = robots.settings(tmp_path) | {"floor": CAMERA | {"pose": [0, 0, 0]}}
    config["model"]["inputs"] = {"x": ["floor/map/nearest.person.distance_m"]}
    manifest = robots.version(tmp_path, 1)
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate", "floor": YARD})
        robot = await fleet.add_device(config)
        await robot.publish_model(manifest)
        async with robots.controller(gate) as motor:

            def after(*sightings):
                robot.node.publish_nowait("local/flockmq/scan/door", b"[]")
                gate.node.publish_nowait("local/flockmq/scan/door", json.dumps(sightings).encode())
                return motor.last, robot.node.demand.muted_topics

            await until(lambda: after() == (10, 1), "samples of the empty yard")
            person = {"kind": "person", "x": 36, "y": 0}
            await until(lambda: after(person) == (6, 0), "every report of the person")
