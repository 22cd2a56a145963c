"""Which of a robot's own observers its model requires."""

import pytest

from flockmq_agent.world.evidence.own_sources import OwnSensors, OwnSources
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.reducer import World


@pytest.mark.parametrize(("kind", "is_required"), [("can", True), ("place", True), ("cow", False)])
def test_camera_is_required_for_its_classes_and_for_the_ground_that_it_searches(kind, is_required):
    sensors = OwnSensors(1_500, {}, (), (), {"eye": frozenset(["can"])}, "map", awaits_pose=True)
    sources = OwnSources(sensors, World("home", "r1"), {}, lambda *_: "")
    deadlines = sources.of_observers([Need("", Sector(2), frozenset([kind]))], now_ns=10**10)
    assert any(each.has_passed(10**10) for each in deadlines) == is_required
