"""Everything that the table of optional features names exists, and reaches its place in the essential code."""

import pytest
from typer.main import get_command

from flockmq.cli.program import program
from flockmq.device import PARTS
from flockmq.features.part_table import FEATURES, in_order
from tests.support.paths import AGENT, BROKER


def test_each_folder_has_one_row():
    """Session migration has none, since no key or command asks for it."""
    files = [*AGENT.glob("optional/*/__init__.py"), *BROKER.glob("optional/*/__init__.py")]
    folders = [path.parent.name for path in files if path.parent.name != "migration"]
    assert sorted(each.folder for each in FEATURES) == sorted(folders)
    assert all(each.is_installed for each in FEATURES)


@pytest.mark.parametrize("feature", FEATURES, ids=lambda feature: feature.folder)
def test_all_that_a_feature_offers_is_attached(feature):
    assert {part.name for part in feature.parts} <= {spec.name for spec in PARTS}
    for name in (*feature.hooks.values(), *feature.factories):
        assert feature.load(name) is not None
    for command in feature.commands:
        group = get_command(program(command.parent or command.name, command.name))
        assert command.name in group.commands.get(command.parent, group).commands


def test_optional_name_may_follow_another_optional_name():
    assert in_order("ab", {"y": "x", "x": "a", "z": "a"}) == list("axyzb")
