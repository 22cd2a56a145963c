"""The values that a device wants."""

import math

import msgspec
import pytest

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.optional_names.commands import ModelCommandConfig
from flockmq_agent.fleet.interest.surroundings import Surroundings
from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.reducer import World
from tests.agent.world.floor_messages import pose, scan, thing
from tests.agent.world.world_inputs import SITE, clock, delivered

NOW_NS = 10**12


def hall():
    """Return the world of a robot at the origin, with cameras behind it at several distances."""
    world = World(site=SITE, device="robot")
    world.apply(pose(0, 0), NOW_NS)
    for name, x in (("near", -2), ("soon", -6.5), ("far", -40)):
        covers = Coverage(outline=((x, -1), (x, 1), (x - 2, 1), (x - 2, -1)))
        world.apply(scan(device=name, covers=covers), NOW_NS)
    return world


def wanted(world, **keys):
    command = msgspec.convert({"topic": "speed", "fallback": 0} | keys, ModelCommandConfig)
    return {
        each.split("/", 3)[3] for each in Surroundings(world, [command]).topic_needs(NOW_NS).needed
    }


def test_sectors_want_the_observers_around_them_with_a_margin():
    world, around = hall(), {"tracks/near/door", "tracks/soon/door"}
    assert wanted(world) == set()
    assert wanted(world, watched={"range_m": 4, "view_deg": 90}) == around
    world.floor_state.needs.add(Need("", Sector(4, 90), frozenset()))
    assert wanted(world) == around


@pytest.mark.parametrize(
    ("rows", "view_deg", "read"),
    [
        (1, 360, {"ahead", "behind"}),
        (9, 360, {"ahead", "behind", "end"}),
        (9, 90, {"ahead", "end"}),
    ],
)
def test_nearest_reads_each_observer_of_its_kind_that_may_see_a_nearer_object(rows, view_deg, read):
    world = World(site=SITE, device="robot")
    world.apply(pose(0, 0), NOW_NS)
    places = {"ahead": 30, "behind": -38, "end": 60, "pallets": 25}
    for number, (name, x) in enumerate(places.items()):
        seen = thing(number, x, 0, kind="pallet" if name == "pallets" else "person")
        covers = Coverage(outline=((x - 9, -1), (x + 9, -1), (x + 9, 1), (x - 9, 1)))
        world.apply(scan(seen, device=name, covers=covers), NOW_NS)
    world.floor_state.needs.add(Need("", Sector(math.inf, view_deg), frozenset(["person"]), rows))
    distant = Surroundings(world, []).topic_needs(NOW_NS).distant
    assert places.keys() - {each.split("/")[4] for each in distant} == read


@pytest.mark.parametrize("name", ["gap", "Gap_1"])
def test_required_observers_and_readings_are_wanted_wherever_they_are(name):
    world, reading = hall(), f"sensor/gate/{id_for(name)}"
    world.apply(delivered("gate", clock(1), f"flock/v1/{SITE}/{reading}", b'{"m":1}'), NOW_NS)
    assert wanted(world, requires=["far", f"gate/{name}", "absent"]) == {
        "tracks/far/door",
        reading,
    }


@pytest.mark.parametrize("heading", [0, math.pi / 2, math.pi, -2])
def test_moving_robot_wants_observers_further_away_whichever_way_it_drives(heading):
    world, own = hall(), OwnPose("hall", NOW_NS, (0, 0, heading))
    world.floor_state.set_own_pose(own)
    assert "tracks/soon/door" not in wanted(world, watched={"range_m": 1})
    world.floor_state.set_own_pose(own._replace(velocity_mps=from_pose(own.pose, 2, 0)))
    assert "tracks/soon/door" in wanted(world, watched={"range_m": 1})


@pytest.mark.parametrize("has_body", [False, True])
def test_samples_suffice_of_a_near_robot_without_a_body(has_body):
    world = hall()
    world.floor_state.needs.add(Need("", Sector(4, 360), frozenset()))
    surroundings = Surroundings(world, [])
    world.apply(pose(1, 0, device="other"), NOW_NS)
    assert any("other" in each for each in surroundings.topic_needs(NOW_NS).distant)
    body = [thing(1, 1, 0, kind="robot")] * has_body
    world.apply(
        scan(*body, device="other", sensor=POSE_REPORT, covers=None, pose=(1, 0, 0)), NOW_NS + 1
    )
    report = world.floor_state.reports["other", POSE_REPORT]
    assert surroundings.is_outdated(report, POSE_REPORT) is has_body
    assert any("other" in each for each in surroundings.topic_needs(NOW_NS).distant) is not has_body


def test_observer_that_the_model_requires_is_wanted_wherever_it_is():
    needs = Surroundings(hall(), [], ["far/door"]).topic_needs(NOW_NS)
    assert list(needs.needed) == [f"flock/v1/{SITE}/tracks/far/door"]


@pytest.mark.parametrize("reads_claims", [False, True])
def test_device_that_reads_claims_gets_every_pose_of_a_distant_robot(reads_claims):
    world = hall()
    world.floor_state.needs.add(Need("", Sector(4), frozenset(), reads_claims=reads_claims))
    world.apply(pose(500, 0, device="other"), NOW_NS)
    distant = Surroundings(world, []).topic_needs(NOW_NS).distant
    assert any("other" in each for each in distant) is not reads_claims
