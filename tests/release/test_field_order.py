"""Programs may pass the fields of configuration tables and interfaces by position, so new fields come last."""

import ast

from tests.support.paths import ROOT
from tests.support.releases import LAST, environment

FOLDERS = "agent/flockmq_agent/core/config", "agent/flockmq_agent/core/interfaces"
INTERNAL = {("sensor.py", "AmbiguousKey"), ("sensor.py", "FloorDetection")}
"""Only for 0.17.0: these have lost fields that only the device has set. The manual never listed their fields."""


def fields_by_class(root):
    paths = [path for folder in FOLDERS for path in (root / folder).rglob("*.py")]
    return {
        (path.name, each.name): [
            line.target.id for line in each.body if isinstance(line, ast.AnnAssign)
        ]
        for path in paths
        for each in ast.parse(path.read_text()).body
        if isinstance(each, ast.ClassDef) and each.bases
    }


def test_fields_of_the_last_release_keep_their_positions(tmp_path):
    environment(LAST, tmp_path)
    before, now = fields_by_class(tmp_path), fields_by_class(ROOT)
    assert len(before) > 50
    moved = [
        key for key in before.keys() & now.keys() if now[key][: len(before[key])] != before[key]
    ]
    assert set(moved) <= INTERNAL
