"""The tables of docs/reference/paths.md describe the path language as it is."""

import json
import re
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.limits import STATE_AGE_MAX_MS
from flockmq_agent.contract.messages import CLASSES
from flockmq_agent.core.config.tables.rules import RuleConfig, rules_problem
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.fleet_values import FLEET_PATHS
from flockmq_agent.world.values.paths import parse_path
from flockmq_agent.world.views.aggregates import FUNCTIONS
from tests.agent.world.world_inputs import SITE, S, count, measurement
from tests.project.docs.pages import blocks, section

PAGE = "docs/reference/paths.md"


def rows(heading):
    _, *lines = re.findall(r"(?m)^\| (.+) \|$", section(PAGE, heading))
    assert lines
    return [[cell.strip("`") for cell in line.split(" | ")] for line in lines]


def accepted_by(path):
    """Return whether a rule and a model's input accept a path, in the words of the page."""
    by_rule = "no" if rules_problem([RuleConfig(name="a", when=path, above=1)], "r1") else "yes"
    try:
        field_inputs.make("r1", {"inputs": {"x": path}})
    except ConfigError:
        return by_rule, "no"
    return by_rule, "yes"


def test_page_has_every_root_and_function():
    roots = {name for name, row in CLASSES.items() if row.path} | set(FLEET_PATHS)
    assert {parse_path(example).kind for _, example, _ in rows("Roots")} == roots
    (grammar,) = blocks(PAGE, "Grammar")
    assert tuple(re.findall(r'"(\w+)"', grammar.text)) == FUNCTIONS


def test_rules_and_models_accept_each_example():
    fields = [f"floor/map/{field}" for field, _ in rows("Values of the map")]
    of_all_kinds = [each.replace("person.", "") for each in fields]
    for path in [example for _, example, _ in rows("Roots")] + fields + of_all_kinds:
        assert accepted_by(path) == ("yes", "yes"), path


@pytest.mark.parametrize("row", rows("Wildcards"), ids=lambda row: row[1])
def test_wildcard_works_only_where_the_page_says(row):
    _, path, in_rule, in_model, in_function = row
    assert accepted_by(path) == (in_rule, in_model)
    assert accepted_by(f"sum({path})") == (in_function, in_function)


@pytest.mark.parametrize("row", rows("Examples"), ids=lambda row: row[0])
def test_example_has_the_printed_values(row):
    def value_at(now_ns):
        match = next(path.find(world.snapshot(), now_ns), None)
        if match is None:
            return "missing"
        is_fresh = match.is_fresh(STATE_AGE_MAX_MS)
        return json.dumps(match.value).removesuffix(".0") if is_fresh else "too old"

    text, value, before, later = row
    path, world = parse_path(text, "r1"), World(SITE, "r1")
    path.watch(world)
    assert value_at(0) == before
    for key, payload in ("a", b'{"depth_m": 4}'), ("b", b'{"depth_m": 6}'):
        world.tables.set("cells", key, SimpleNamespace(payload=payload))
    messages = [
        measurement("r1", "battery", percent=90),
        measurement("r2", "battery", percent=70),
        count("r2", {"1": (3, 0)}, name="samples"),
    ]
    world.apply_batch(messages, 0)
    assert value_at(0) == value
    assert value_at(11 * S) == later
