"""Where the page draws the devices, from its own code in Node.js."""

import json
import shutil

import pytest

from tests.features.http.page.scripts import run_script

PROGRAM = """
import {{ arrange }} from "./layout.js";
console.log(JSON.stringify([...arrange({devices}, {links})]));
"""

pytestmark = pytest.mark.skipif(shutil.which("node") is None, reason="no Node.js")


@pytest.mark.slow
@pytest.mark.parametrize("gone", [0, 1, 4])
def test_devices_without_links_leave_room_for_the_others(tmp_path, gone):
    linked = [f"lot-{number}" for number in range(20)]
    links = [[name, linked[at - step]] for at, name in enumerate(linked) for step in (1, 7)]
    devices = linked + [f"old-{number}" for number in range(gone)]
    program = PROGRAM.format(devices=json.dumps(devices), links=json.dumps(links))
    places = dict(run_script(tmp_path, program))
    assert len(places) == len(devices)
    for axis in (0, 1):
        taken = [places[name][axis] for name in linked]
        assert max(taken) - min(taken) > 0.5


def test_fleet_without_devices_is_arranged(tmp_path):
    assert run_script(tmp_path, PROGRAM.format(devices=[], links=[])) == []
