"""A tracker's guess takes no detection away: neither a jump to a neighbour, nor a track that it discards."""

import asyncio
import math
import time
from collections import deque
from itertools import combinations

import pytest
from msgspec.structs import replace

from flockmq.features.hall.lost_objects.part import _are_alike
from flockmq.testing import run
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.lost import MISS_NS
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.track_history import JUMPS_MAX
from tests.agent.world.floor.memories import (
    GONE,
    HELD,
    PERSON,
    POSSIBLY_OCCUPIED,
    WALKER,
    Memory,
    X,
    Y,
    east_of,
)
from tests.agent.world.floor_messages import thing
from tests.features.floor_tracker.simulation import HALL, Simulation
from tests.features.hall.commands.drives import FULL, Drive

AGE_NS = 500_000_000
WATCHED = {"range_m": 4, "view_deg": 120, "kinds": ["person"], "reach": [[1, 0.2], [4, FULL]]}
FAR = thing(1, X, Y + 3)


@pytest.fixture
def memory():
    return Memory(MISS_NS, AGE_NS)


def further_places(memory):
    return [
        place for each in memory.patch.observed_tracks.values() for _, place in each.jumped_from
    ]


@pytest.mark.parametrize("track", [thing(1, X, Y + 0.4), thing(2, X, Y + 0.4), FAR])
def test_detection_stays_a_place_of_the_track_that_has_jumped_from_it(memory, track):
    memory.hear("camera", PERSON)
    assert memory.hear("camera", track, times=9) == GONE
    assert further_places(memory) == [(X, Y)]
    assert memory.patch.touching(Circle((X, Y), 0)) == [track.object]
    memory.hear("camera", track)
    assert further_places(memory) == []


@pytest.mark.parametrize(("ahead_m", "places"), [(0.2, 0), (0.6, 0), (0.8, 1), (-0.4, 1)])
def test_only_a_detection_on_its_course_replaces_that_of_a_walker(memory, ahead_m, places):
    memory.hear("camera", WALKER)
    memory.hear("camera", replace(WALKER, position=(X + ahead_m, Y)), step_ms=400)
    assert len(further_places(memory)) == places


def test_oldest_earlier_positions_of_a_track_are_evicted(memory):
    for x in range(JUMPS_MAX + 3):
        memory.hear("camera", thing(1, x, Y), step_ms=1)
    assert further_places(memory) == [(x, Y) for x in range(2, JUMPS_MAX + 2)]


def test_silent_observers_track_keeps_its_earlier_positions_until_a_release(memory):
    memory.hear("camera", PERSON)
    memory.lose(1, FAR).wait(60)
    [presumed] = memory.by_frame()["hall"].presumed.touching((X, Y), 0.01)
    assert (X, Y) in presumed.places(memory.now_ns)
    memory.release(lambda _: True)
    assert memory.state == GONE


@pytest.mark.parametrize("times", [1, 4])
@pytest.mark.parametrize("neighbour", [thing(2, X, Y + 1.1), thing(2, X, Y + 0.4, kind="cart")])
def test_lone_discarded_track_is_held_for_a_second_and_is_never_stored(memory, neighbour, times):
    memory.hear("camera", PERSON, neighbour, times=times)
    assert memory.hear("camera", neighbour, times=9) == HELD
    assert [each.track for each in memory.nearby() + memory.failed()] == [neighbour]
    assert memory.hear("camera", neighbour) == GONE


def test_discarded_track_becomes_a_place_of_its_nearest_neighbour(memory):
    others = thing(2, X, Y - 0.9), thing(3, X, Y + 0.7)
    memory.hear("camera", PERSON, *others)
    assert memory.hear("camera", *others) == GONE
    assert memory.patch.touching(Circle((X, Y), 0)) == [others[1].object]


@pytest.mark.parametrize("tracks", [(), (FAR,)])
def test_detection_is_kept_beyond_a_long_age_limit_to_allow_for_unreported_scans(tracks):
    memory = Memory(MISS_NS, 2_000_000_000)
    memory.hear("camera", PERSON)
    assert memory.hear("camera", *tracks, times=19) == HELD or further_places(memory)
    memory.hear("camera", *tracks, times=2)
    assert len(further_places(memory)) == len(tracks)
    assert (memory.hear("camera", *tracks), further_places(memory)) == (GONE, [])


@pytest.mark.parametrize("missed_ms", [0, 500, 1_500])
@pytest.mark.parametrize("thief", [thing(1, X, Y + 0.7), thing(1, X, Y + 1.5, vy=1.5), FAR])
def test_somebody_who_stood_is_remembered_when_a_neighbour_gets_their_id(memory, missed_ms, thief):
    memory.hear("camera", PERSON, times=4)
    for age_ms in range(100, missed_ms, 100):
        memory.hear("camera", replace(PERSON, state="hidden", age_ms=age_ms))
    assert (memory.hear("camera", thief, times=60), memory.failed()) == (POSSIBLY_OCCUPIED, [])
    assert memory.hear("camera", thief, times=22) == GONE


@pytest.mark.parametrize(("times", "state"), [(10, GONE), (12, POSSIBLY_OCCUPIED)])
def test_object_in_one_place_for_a_second_is_stationary_whatever_its_velocity(memory, times, state):
    memory.hear("camera", thing(1, X - 0.35, Y, vx=1), times=5)
    memory.hear("camera", thing(1, X, Y, vx=0.5), times=times)
    assert memory.hear("camera", FAR) == state


@pytest.mark.parametrize("observer", ["camera", "robot"])
def test_bystander_whom_a_merge_gives_the_id_of_a_missed_person_frees_no_place(memory, observer):
    bystander = thing(2, X, Y + 3)
    memory.hear(observer, PERSON, bystander, times=4)
    for age_ms in range(100, 1_900, 100):
        memory.hear(observer, replace(PERSON, state="hidden", age_ms=age_ms), bystander)
    assert memory.state == POSSIBLY_OCCUPIED
    assert (
        memory.hear(observer, replace(bystander, object=PERSON.object), times=9)
        == POSSIBLY_OCCUPIED
    )


@pytest.mark.parametrize("missed_ms", [900, 1_900])
def test_missed_walker_who_is_merged_with_a_bystander_leaves_a_possibly_occupied_place(
    memory, missed_ms
):
    walker, bystander = thing(1, X, Y, vy=0.5), thing(2, X, Y + 3)
    memory.hear("camera", walker, bystander, times=4)
    for age_ms in range(100, missed_ms, 100):
        predicted = thing(1, X, Y + age_ms / 2_000, vy=0.5)
        memory.hear("camera", replace(predicted, state="hidden", age_ms=age_ms), bystander)
    merged = replace(bystander, object=walker.object)
    assert memory.hear("camera", merged, times=20) == POSSIBLY_OCCUPIED
    assert memory.hear("camera", merged, times=90) == GONE


def test_possible_occupancy_ends_when_the_track_is_back(memory):
    memory.hear("camera", PERSON, times=4)
    assert memory.hear("camera", thing(1, X, Y + 0.45, vy=1)) == POSSIBLY_OCCUPIED
    assert memory.hear("camera", thing(1, X, Y + 0.25)) == GONE


@pytest.mark.parametrize(("step_m", "state"), [(0.25, GONE), (1, POSSIBLY_OCCUPIED)])
def test_place_is_freed_if_a_second_observer_saw_the_person_leave(memory, step_m, state):
    memory.hear("other", PERSON, times=4)
    memory.hear("camera", PERSON, times=4)
    for step in (1, 2, 3):
        memory.hear("other", thing(1, X, Y + step * step_m))
    assert memory.hear("camera", FAR) == state


@pytest.mark.parametrize(("step_m", "state"), [(0.25, GONE), (1, POSSIBLY_OCCUPIED)])
def test_place_is_freed_if_a_new_track_leads_away_from_it(memory, step_m, state):
    memory.hear("camera", PERSON, times=4)
    memory.hear("camera", FAR)
    for step in range(4):
        memory.hear("camera", FAR, thing(2, X + step * step_m, Y))
    assert memory.state == state


@pytest.mark.parametrize(
    ("track", "state"),
    [(PERSON, POSSIBLY_OCCUPIED), (WALKER, GONE), (replace(PERSON, is_held=True), GONE)],
)
def test_id_that_returns_elsewhere_after_a_silence_ends_the_hold(memory, track, state):
    assert memory.lose(track=track).hear("camera", FAR, times=4) == state


def test_person_who_walks_off_from_beside_the_view_does_not_stop_a_robot(memory):
    assert memory.drive_past(PERSON, "robot").state == HELD
    assert (
        memory.hear("robot", thing(1, X + 1, Y, vx=1), covers=east_of(0.5), times=4)
        == POSSIBLY_OCCUPIED
    )


def test_lost_robot_is_forgotten_when_it_reports_its_pose_elsewhere(memory):
    memory.hear(f"r2/{POSE_REPORT}", PERSON, times=4, covers=None)
    memory.on_silence(f"r2/{POSE_REPORT}")
    assert memory.hear(f"r2/{POSE_REPORT}", FAR, times=4, covers=None) == GONE


def test_possible_occupancy_outlasts_a_restart_and_is_not_stored_again_and_again(memory):
    memory.hear("camera", PERSON, times=4)
    memory.hear("camera", FAR, times=4)
    assert _are_alike(memory.nearby(), memory.nearby())
    restarted = Memory(MISS_NS, AGE_NS)
    restarted.restore(memory.nearby(), restarted.now_ns)
    assert restarted.hear("camera", FAR, times=4) == POSSIBLY_OCCUPIED


@pytest.mark.parametrize(
    ("name", "track"),
    [("camera", WALKER), ("camera", replace(PERSON, kind="dust")), (f"r2/{POSE_REPORT}", PERSON)],
)
def test_jump_leaves_no_place_occupied_for_a_walker_an_unread_kind_or_a_pose(memory, name, track):
    memory.hear(name, track, times=4)
    assert memory.hear(name, replace(track, position=FAR.position)) == GONE


def test_jump_in_a_pose_report_keeps_no_earlier_position(memory):
    memory.hear(f"r2/{POSE_REPORT}", PERSON)
    memory.hear(f"r2/{POSE_REPORT}", FAR)
    assert further_places(memory) == []


def test_jump_under_a_new_id_leaves_a_possibly_occupied_place_and_no_second_object(memory):
    memory.hear("camera", PERSON, times=4)
    assert memory.hear("camera", thing(2, X, Y + 0.4)) == POSSIBLY_OCCUPIED


def test_track_jumps_are_trusted_without_an_evidence_age():
    memory = Memory()
    memory.hear("camera", PERSON, times=4)
    assert (memory.hear("camera", FAR), further_places(memory)) == (GONE, [])


@pytest.mark.parametrize("jump_m", [0.35, 0.6])
def test_jump_pushes_nobody_out_of_the_rows_of_a_model(jump_m):
    async def speeds():
        drive = Drive({"nearest": 2, "kinds": ["person"], "of": ["x"]}, safe="low", watched=WATCHED)
        drive.model = lambda *ahead_m: 0 if max(ahead_m) > 1 else FULL
        drive.sees("camera", thing(1, 0, 1.3), thing(2, 2, 0))
        await drive.speed(1)
        drive.sees("camera", thing(1, 0, 1.3 + jump_m), thing(2, 2, 0))
        return {await drive.speed() for _ in range(9)}

    assert run(speeds()) == {0}


async def forgotten_people(seed, is_camera):
    """People brush past each other before a sensor without ids. Return whom a reader forgets within 0.4 s."""
    simulation = Simulation(seed)
    random, sensor = simulation.random, simulation.add("sensor", None, is_camera=is_camera)
    sensor.view, state = HALL, simulation.reader.world.floor_state
    state.needs.add(Need("", Sector(4, 360), frozenset()))
    state.remember_lost((), 0, reach_age_ms=AGE_NS // 10**6)
    people = [(0.55 * lane, 0 if lane % 2 else 1.4, random.uniform(-2, 2)) for lane in range(5)]
    scans, forgotten = deque(maxlen=5), []
    for step in range(200):
        truth = [((x + speed * step / 10 + 3) % 6 - 3, y) for y, speed, x in people]
        assert all(math.dist(*pair) > 0.5 for pair in combinations(truth, 2))
        found = {
            who: (random.gauss(x, 0.04), random.gauss(y, 0.04))
            for who, (x, y) in enumerate(truth)
            if random.random() < (0.7 if people[who][1] else 0.1)
        }
        scans.append(found)
        sensor.scan([("person", *place) for place in found.values()])
        await asyncio.sleep(0.01)
        now_ns = time.monotonic_ns()
        known = [
            place for each in simulation.reader.floor.cautious for place in each.places(now_ns)
        ]
        for who in scans[0]:
            places = [truth[who], *(scan[who] for scan in scans if who in scan)]
            if not any(math.dist(one, other) < 0.25 for one in places for other in known):
                forgotten.append((step, who))
        await asyncio.sleep(0.09)
    return forgotten


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("is_camera", [False, True])
@pytest.mark.parametrize("seed", [0, 1, 33])
def test_no_tracker_makes_a_reader_forget_somebody_who_was_just_detected(seed, is_camera):
    assert run(forgotten_people(seed, is_camera)) == []
