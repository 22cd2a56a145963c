"""A detection counts for as long as its scan is evidence, whatever its tracker makes of it."""

import asyncio
import math
import time
from collections import deque
from itertools import combinations

import pytest
from msgspec.structs import replace

from flockmq.testing import run
from flockmq_agent.world.decision.dropped import DROPPED_MAX
from flockmq_agent.world.decision.lost import MISS_NS
from flockmq_agent.world.floor.ground import Need, Sector
from tests.agent.sensors.floor.simulation import HALL, Simulation
from tests.agent.world.decision.memories import GONE, HELD, PERSON, WALKER, Memory, X, Y
from tests.agent.world.floor_messages import thing

AGE_NS = 500_000_000


def held_places(memory):
    return {circle.centre for circle, _ in memory.by_frame()["hall"].held}


@pytest.mark.parametrize("tracks", [(), (thing(1, X, Y + 0.4),), (thing(2, X, Y + 0.4),)])
def test_detection_outlasts_a_track_that_ends_or_moves_to_a_neighbour(tracks):
    memory = Memory(MISS_NS, AGE_NS)
    memory.hear("camera", PERSON)
    memory.hear("camera", *tracks, times=6)
    assert held_places(memory) == {(X, Y)}
    assert (memory.failed(), memory.hear("camera", *tracks)) == ([], GONE)


@pytest.mark.parametrize(
    ("ahead_m", "state"), [(0.4, GONE), (0.6, GONE), (0.8, HELD), (-0.4, HELD)]
)
def test_only_a_detection_on_its_course_replaces_that_of_a_walker(ahead_m, state):
    memory = Memory(MISS_NS, AGE_NS)
    memory.hear("camera", WALKER)
    assert memory.hear("camera", replace(WALKER, position=(X + ahead_m, Y)), step_ms=400) == state


@pytest.mark.parametrize("track", [thing(1, X, Y, kind="dust"), thing(1, 200, Y)])
def test_detection_that_no_input_takes_is_not_kept(track):
    memory = Memory(MISS_NS, AGE_NS)
    memory.hear("camera", track, covers=None)
    assert memory.hear("camera", covers=None) == GONE


def test_oldest_detections_make_room():
    memory = Memory(MISS_NS, AGE_NS)
    for y in range(4):
        memory.hear("camera", *(thing(1 + x, -x, 3 * y) for x in range(DROPPED_MAX // 2)))
    assert {y for _, y in held_places(memory)} == {3, 6}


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


@pytest.mark.parametrize("is_camera", [False, True])
@pytest.mark.parametrize("seed", [0, 1, 33])
def test_no_tracker_makes_a_reader_forget_somebody_who_was_just_detected(seed, is_camera):
    assert run(forgotten_people(seed, is_camera)) == []
