"""Which gaps and lost places hold a command back, when there are several, or several kinds."""

import pytest

from flockmq.features.hall.decision.deadlines import of_ground
from flockmq.features.hall.decision.settings import Settings
from flockmq_agent.contract.payloads.floor import Unplaced
from flockmq_agent.world.evidence.deadline import Deadline, NamedSources
from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.values.floor_values import NO_POSE_YET
from tests.agent.world.floor.reports import floor_of
from tests.agent.world.floor_messages import layout, thing
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.drives import CRAWL, FULL, NEAR, Drive, area

pytestmark = pytest.mark.virtual_time

CURVE = [[1, 0], [4, FULL]]
BOTH = NEAR | {"kinds": ["person", "forklift"]}


@pytest.mark.parametrize(("people_m", "vehicles_m"), [(3.45, 1.95), (1.95, 3.45)])
async def test_nearest_gap_of_any_kind_sets_the_limit(people_m, vehicles_m):
    drive = Drive(BOTH, safe="low", watched={"range_m": 4, "reach": CURVE})
    drive.sees("people", covers=area(-9, -9, people_m, 9, kinds=("person",)))
    drive.sees("vehicles", covers=area(-9, -9, vehicles_m, 9, kinds=("forklift",)))
    assert await drive.speed(0.7) == pytest.approx(0.55, abs=0.051)


async def test_gap_limits_a_reversing_robot_without_turning_it_round():
    drive = Drive(safe="zero", min=-FULL, watched={"range_m": 4, "reach": CURVE})
    drive.model = lambda *_: -FULL
    drive.sees("lidar", covers=area(-9, -9, 1.95, 9))
    assert await drive.speed(0.7) == pytest.approx(-0.55, abs=0.051)


async def test_brake_is_released_gradually():
    drive = Drive(safe="high", fallback=1.0, rise_per_s=1.0)
    drive.model = lambda *_: 0.1
    drive.sees("camera")
    await drive.speed(0.7)
    before = drive.sent[-1][0]
    assert await drive.speed(0.3) == pytest.approx(before - 0.3)


async def test_partly_covered_zone_has_no_count():
    drive = Drive(input="floor/hall/zones.press.person", curve=[[0, FULL], [1, 0]])
    drive.hear(layout())
    drive.sees("camera", covers=area(0, 0, 4, 9))
    assert await drive.speed(0.7) == CRAWL
    drive.sees("camera")
    assert await drive.speed() == FULL


@pytest.mark.parametrize(("kind", "speed"), [("forklift", CRAWL), ("pallet", FULL)])
async def test_detection_without_a_place_counts_if_the_input_takes_its_kind(kind, speed):
    drive = Drive(BOTH)
    drive.sees("a")
    drive.sees("b", is_partial=True, unplaced=Unplaced(box(1, -1, 3, 1), (kind,)))
    assert await drive.speed(0.7) == speed


@pytest.mark.parametrize(("kinds", "speed"), [(("person",), CRAWL), (("pallet",), FULL)])
async def test_failed_camera_is_missed_only_for_the_kinds_that_it_detected(kinds, speed):
    drive = Drive(safe="low")
    drive.hear(layout("far", fixed=(3, 0, 0)))
    drive.sees("near", covers=area(-9, -9, 2, 9))
    drive.sees("far", covers=area(2, -9, 9, 9, kinds=kinds))
    assert await drive.speed(0.7) == FULL
    del drive.scans["far"]
    assert await drive.speed(3) == speed


@pytest.mark.parametrize(("kind", "speed"), [("person", CRAWL), ("pallet", FULL)])
async def test_lost_place_counts_for_the_watched_kinds_and_those_of_the_input_alone(kind, speed):
    near, zone = NEAR | {"kinds": ["forklift"]}, "floor/hall/zones.press.pallet"
    drive = Drive([near, zone], safe="low", watched={"range_m": 4, "kinds": ["forklift", "person"]})
    drive.world.floor_state.needs.add(Need("hall", Sector(4), frozenset({"person"})))
    drive.hear(layout())
    drive.sees("lidar")
    drive.sees("camera", thing(1, 3, -1, kind=kind))
    await drive.speed(0.7)
    del drive.scans["camera"]
    assert await drive.speed(3) == speed


async def test_lost_place_beside_the_robot_does_not_concern_a_zone():
    drive = Drive(input="floor/hall/zones.press.person", curve=[[0, FULL], [1, 0]], safe="low")
    drive.pose = 2.2, 2, 0
    drive.hear(layout())
    drive.sees("above")
    drive.sees("camera", thing(1, 2.8, 2))
    await drive.speed(0.7)
    del drive.scans["camera"]
    assert await drive.speed(3) == FULL


async def test_observer_without_a_coverage_is_evidence_for_its_kinds():
    drive = Drive()
    drive.sees("radar", covers=None, kinds=("person",))
    assert await drive.speed() == FULL


async def test_model_that_is_told_what_is_watched_answers_for_a_failed_camera_itself():
    drive = Drive([NEAR, "floor/hall/zones.press.watched"], safe="low")
    drive.pose = -20, 0, 0
    drive.hear(layout("far", fixed=(3, 0, 0)))
    drive.sees("near", covers=area(-30, -9, -10, 9))
    drive.sees("far", covers=area(2, -9, 9, 9))
    assert await drive.speed(0.7) == FULL
    del drive.scans["far"]
    assert await drive.speed(5) == FULL


async def test_gap_can_demand_a_value_of_the_other_sign():
    watched = {"range_m": 4, "reach": [[1, -1], [4, 0]]}
    drive = Drive(safe="low", min=-1, fallback=-1, watched=watched)
    drive.sees("lidar", covers=area(-9, -9, 2.45, 9))
    assert await drive.speed(0.7) == pytest.approx(-0.5, abs=0.051)


@pytest.mark.parametrize(
    ("where", "kinds", "pose", "why"),
    [
        (
            Sector(4),
            (),
            None,
            f"{NO_POSE_YET}; publish one, and add pose to [floor] if that key is missing",
        ),
        (Sector(4), (), (0, 0, 0), "no observer scans the ground near this device"),
        ("press", ("person",), None, "no observer scans the zone press for person"),
        ("dock", (), None, "the floor hall has no zone dock; its zones are: press"),
    ],
)
async def test_input_without_any_evidence_says_what_it_lacks(where, kinds, pose, why):
    floors = {"hall": floor_of(layout("robot", fixed=pose))}
    basis = FloorBasis(floors, "robot", None, 0, [Need("hall", where, frozenset(kinds))])
    ground = of_ground(Settings(CRAWL, age_ns=10**9), basis, NamedSources(), 0)
    assert ground.deadlines[0] == Deadline.missing(why)


async def test_kind_of_a_zone_need_not_be_recent_on_the_watched_ground():
    zone = {"input": "floor/hall/zones.press.pallet", "curve": [[0, FULL], [1, 0]]}
    drive = Drive(**zone, watched={"range_m": 4, "kinds": ["person"]})
    drive.hear(layout())
    drive.sees("lidar")
    drive.sees("slow", thing(1, 2, -1, kind="pallet"), delay_ms=600)
    assert await drive.speed() == FULL
