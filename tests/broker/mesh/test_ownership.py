"""The tables in `MeshState` change only through their own methods, as its module's docstring says."""

import ast
import re

import pytest

from tests.support.paths import ROOT

MESH = ROOT / "broker/flockmq_broker/mesh"
OUTPUT = {"events", "changes", "counters", "timers_changed", "next_timer_ns"}
MUTATORS = {"append", "clear", "discard", "extend", "pop", "popitem", "setdefault", "update"}
PART = re.compile(r"(?:self\._)?state\.(\w+)(\.\w+)?")


def written_parts(source):
    """Yield each part of the state that is written directly. Writes through a local variable are not seen."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute | ast.Subscript):
            is_assigned = not isinstance(node.ctx, ast.Load)
            if is_assigned or getattr(node, "attr", "") in MUTATORS:
                target = node if is_assigned and isinstance(node, ast.Attribute) else node.value
                if (part := PART.fullmatch(ast.unparse(target))) and part[1] not in OUTPUT:
                    yield part[1]


@pytest.mark.parametrize(
    "line",
    [
        "state.log = None",
        "self._state.log.evicted += 1",
        "del state.log.low_water_marks[stream]",
        "state.log.changed.clear()",
    ],
)
def test_direct_write_is_seen(line):
    assert list(written_parts(line)) == ["log"]


@pytest.mark.slow
def test_components_write_only_the_output():
    written = {
        (path.name, part) for path in MESH.rglob("*.py") for part in written_parts(path.read_text())
    }
    assert written == {("state_machine.py", "peers")}
