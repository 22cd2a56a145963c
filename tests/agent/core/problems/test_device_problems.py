"""What a device adds to the problems in its report: its memory of neighbours, and the names of its files."""

from itertools import count

import pytest

from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.world.reducer import World
from flockmq_broker.security.identity.tls import OF_OTHER_FLEET
from tests.agent.world.world_inputs import SITE, S, status

REPORT = {"device": "a", "incarnation": 1, "uptime_s": 1.0}


def lasting(problems, **report):
    """Return the problems that two checks in a row find."""
    problems.update(REPORT | report)
    return problems.update(REPORT | report)


def test_device_misses_its_neighbours_until_the_last_is_retired():
    world = World(SITE, "a")
    world.apply_batch([status(name, robot=False) for name in "bc"], 0)
    problems = DeviceProblems(world, count(0, 60 * S).__next__)
    lasting(problems, links=[{"name": name, "established": True} for name in "bc"])
    world.revocation.hide_device("b")
    assert "alone" in [problem.kind for problem in lasting(problems)]
    world.revocation.hide_device("c")
    assert lasting(problems) == ()


@pytest.mark.parametrize(("source", "is_missed"), [("mdns", False), ("configured", True)])
def test_dead_neighbour_that_is_retired_is_missed_only_if_it_is_configured(source, is_missed):
    world = World(SITE, "a")
    world.apply_batch([status("b", robot=False)], 0)
    problems = DeviceProblems(world, count(0, 60 * S).__next__)
    report = {"known": {"b": {"from": source}}, "dial_failures": {"b": "refused"}}
    assert lasting(problems, **report)
    world.revocation.hide_device("b")
    assert bool(lasting(problems, **report)) is is_missed
    world.apply_batch([status("b", incarnation=2)], 0)  # a new board has taken the name
    assert "alone" in [problem.kind for problem in lasting(problems, **report)]


@pytest.mark.parametrize(
    ("has_swarm_folder", "files"), [(False, "device.toml"), (True, "rover.toml or device.toml")]
)
def test_remedy_names_the_files_that_the_user_edits(has_swarm_folder, files):
    problems = DeviceProblems(
        World(SITE, "a"), count(0, 60 * S).__next__, has_swarm_folder=has_swarm_folder
    )
    remedies = [problem.do for problem in lasting(problems, dial_failures={"b": "refused"})]
    assert f"start it, or correct its address in {files}" in remedies


@pytest.mark.parametrize("reason", sorted(OF_OTHER_FLEET))
def test_device_of_another_fleet_is_neither_missed_nor_to_be_enrolled(reason):
    problems = DeviceProblems(World(SITE, "a"), count(0, 60 * S).__next__)
    report = {"known": {"b": {"from": "mdns"}}, "dial_failures": {"b": reason}}
    assert lasting(problems, **report) == ()
    (note,) = lasting(problems, identity={"refused": {reason: 3}}, **report)
    assert (note.kind, "enrol" in note.do) == ("other_fleet", False)


def test_device_that_finds_only_another_fleet_says_so():
    problems = DeviceProblems(World(SITE, "a"), count(0, 60 * S).__next__)
    (note,) = lasting(problems, discovery={"of_other_fleet": "b"})
    assert "b has the same site name, but belongs to another fleet" in note.why
