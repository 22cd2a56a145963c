"""The page about searching: a robot with its configuration gets places, walls and solids."""

import json
import re
import tomllib

import pytest

from tests.agent.world.search.searchers import Searcher, search_fleet, watch
from tests.support.paths import ROOT

PAGE = (ROOT / "docs/features/search.md").read_text()
BLOCKS = dict(re.findall(r"```(\w*)\n(.*?)```", PAGE, re.DOTALL))


@pytest.mark.virtual_time
async def test_robot_gets_rows_and_reports_its_progress():
    async with search_fleet() as fleet:
        tables = {"device": "r1"} | tomllib.loads(BLOCKS["toml"])
        device = await fleet.add_device(tables)
        await watch(1, robot := Searcher(fleet, tables, 4.2, 1))
        inputs = robot.inputs()
        assert inputs.inputs()["places"][3::4].tolist() == [1, 1, 1]
        assert inputs.row_ids()["edges"] == ("wall-1", "solid-1")
        ((_, payload, _),) = device.node.ingress.retained_matching(BLOCKS[""].split()[-1])
        assert json.loads(payload).keys() == json.loads(BLOCKS["json"]).keys()
        assert 0.9 < json.loads(payload)["left"] < 1
