"""Things that stand are remembered while nobody sees them, until somebody looks there and they are gone."""

import asyncio

import pytest

from flockmq.features.floor_tracker import landmarks
from tests.features.floor_tracker.simulation import HALL, Simulation, box

pytestmark = pytest.mark.virtual_time
ELSEWHERE = box(50, 50, 60, 60)


async def remembered(**things):
    """Return a simulation whose device `robot` has seen a pallet and these things, and has looked away."""
    simulation = Simulation(noise_m=0.02)
    simulation.things = {"pallet": ("pallet", 3, 4), **things}
    robot = simulation.add("robot", remember=["Pallet"])
    await asyncio.sleep(2)
    robot.view = ELSEWHERE
    await asyncio.sleep(6)
    return simulation, robot


def writes(simulation):
    return [payload for topic, payload in simulation.sent if "/landmark/" in topic]


async def test_pallet_is_remembered_with_one_write_and_a_person_is_not():
    simulation, _ = await remembered(anna=("person", 0, 0))
    (found,) = simulation.reader.floor.objects.values()
    assert (found.id, found.observers) == (simulation.id_of("pallet"), ())
    assert len(writes(simulation)) == 1


async def test_remembered_pallet_keeps_its_id_when_another_observer_finds_it():
    simulation, _ = await remembered()
    first = simulation.id_of("pallet")
    simulation.kill("robot")
    simulation.add("other", remember=["pallet"])
    await asyncio.sleep(4)
    (found,) = simulation.reader.floor.objects.values()
    assert (found.id, found.observers, len(writes(simulation))) == (first, ("other",), 1)


async def test_pallet_is_gone_once_its_place_has_looked_empty_for_a_while():
    simulation, _ = await remembered()
    simulation.things = {}
    simulation.add("other", remember=["pallet"])
    await asyncio.sleep(landmarks.ABSENT_S - 0.5)
    assert len(simulation.reader.floor.objects) == 1
    await asyncio.sleep(1)
    assert not simulation.reader.floor.objects


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "observer",
    [{"kinds": ["person"]}, {"blind": [box(2, 3, 4, 5)]}, {"covers": box(2.9, 0, 9, 9)}],
    ids=["other kinds", "blind spot", "edge of the view"],
)
async def test_observer_that_could_not_see_the_pallet_does_not_delete_it(observer):
    simulation, _ = await remembered()
    simulation.things = {}
    simulation.add("other", remember=["pallet"], observers={"sensor": observer})
    await asyncio.sleep(3 * landmarks.ABSENT_S)
    assert len(simulation.reader.floor.objects) == 1


@pytest.mark.slow_cases
@pytest.mark.parametrize("view", [HALL, box(0, 0, 5, 8)], ids=["within view", "out of view"])
async def test_pallet_that_is_carried_away_leaves_nothing_at_its_old_place(view):
    simulation, robot = await remembered()
    first, start_s = simulation.id_of("pallet"), simulation.now_s + 1
    simulation.things["pallet"] = lambda s: ("pallet", 3 + min(max(s - start_s, 0) / 2, 4), 4)
    robot.view = view
    await asyncio.sleep(18)
    robot.view = ELSEWHERE
    await asyncio.sleep(3)
    if view == HALL:
        assert [*simulation.reader.floor.objects] == [simulation.id_of("pallet")] == [first]
    else:
        assert not simulation.reader.floor.objects


async def test_pallet_that_both_parts_of_a_split_remember_is_one_object_until_its_place_is_empty():
    simulation = Simulation(noise_m=0.02)
    simulation.apart, simulation.things = {"a"}, {"pallet": ("pallet", 3, 4)}
    a, b = (simulation.add(name, remember=["pallet"]) for name in "ab")
    await asyncio.sleep(2)
    a.view = b.view = ELSEWHERE
    await asyncio.sleep(6)
    simulation.heal()
    assert simulation.id_of("pallet", a) == simulation.id_of("pallet", b)
    b.view, simulation.things = HALL, {}
    await asyncio.sleep(landmarks.ABSENT_S + 1)
    assert not a.world.floor_state.landmarks.stored


async def test_full_floor_says_that_it_remembers_no_more(monkeypatch):
    monkeypatch.setattr(landmarks, "LANDMARKS_MAX", 1)
    simulation, robot = await remembered(second=("pallet", 9, 9))
    assert len(simulation.reader.floor.objects) == 1
    assert "can remember at most" in robot.rejected[0]


@pytest.mark.slow_cases
@pytest.mark.parametrize("speed_mps", [2, 0.3])
async def test_pallet_that_is_picked_up_keeps_its_id_and_gets_its_velocity(speed_mps):
    simulation, robot = await remembered()
    first, start_s = simulation.id_of("pallet"), simulation.now_s + 2
    simulation.things["pallet"] = lambda s: ("pallet", 3 + max(s - start_s, 0) * speed_mps, 4)
    robot.view = HALL
    await asyncio.sleep(6)
    (found,) = simulation.reader.floor.objects.values()
    assert (found.id, found.vx_mps) == (first, pytest.approx(speed_mps, abs=0.15))
    assert not robot.floor.landmarks
