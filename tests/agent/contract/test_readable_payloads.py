"""A reader of `mosquitto_sub` first sees what the agent has sent, under the id that the agent has given."""

import io
import json
import time

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.world import render
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.messages import Inference, Obstacle, decode, encode
from flockmq_agent.world.summaries.current_values import world_report

AT_MS = 1_800_000_000_000


def test_obstacle_ends_with_the_fields_of_junctions():
    rock = Obstacle("rock", "present", "", 0.0, 1, AT_MS, 9, 3.0, 1.0, further_fields={"kg": 2})
    fields = list(json.loads(encode(rock)))
    assert fields[:5] == ["kind", "state", "x_m", "y_m", "further_fields"]
    assert fields[-2:] == ["approach", "distance_m"]
    assert decode("obstacle", encode(rock)) == rock


def test_result_ends_with_the_fields_of_forecasts():
    result = Inference("drive", "1", 2.0, 0.0, (0.5,), 1.0, 0.0, AT_MS, outputs={"speed": [[0.5]]})
    fields = list(json.loads(encode(result)))
    assert fields[:3] == ["name", "version", "outputs"]
    assert fields[-3:] == ["tick_s", "horizon_s", "forecast"]
    assert decode("inference", encode(result)) == result


@pytest.mark.virtual_time
@pytest.mark.slow_cases
@pytest.mark.parametrize(("name", "shared"), [("Grün <b>2", False), ("granite", True)])
async def test_objects_carry_the_id_that_their_agent_gave(name, shared):
    async with LocalFleet() as fleet:
        r1, r2 = [await fleet.add_device({"device": each}) for each in ("r1", "r2")]
        await r1.report_obstacle(name, "buoy", 3, 1, shared=shared)
        await until(lambda: r2.world.snapshot().obstacles, "the buoy")
        report = world_report(r2.world.snapshot(), time.monotonic_ns())
    (found,) = report["floors"]["map"]["objects"]
    assert found["obstacle"] == name
    render(msgspec.convert(report, WorldView), Console(file=(shown := io.StringIO()), width=200))
    assert f"buoy {name} ({found['id']})" in shown.getvalue()
