"""Observers agree on the objects of a floor and on their ids, also under delay, loss, partitions and deaths."""

import asyncio
import math
import time

import pytest

from flockmq_agent.contract.payloads.floor import TRACKS_MAX, FloorLayout
from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
from flockmq_agent.world.floor.hall import Hall
from tests.agent.world.world_inputs import SITE
from tests.features.floor_tracker.simulation import FRAME, HALL, SCAN_S, Simulation, box, walker

pytestmark = pytest.mark.virtual_time
any_observer = pytest.mark.parametrize("is_camera", [False, True], ids=["program", "camera"])


def define_zone(simulation, outline):
    layout = FloorLayout(frame=FRAME, zones={"press": outline})
    simulation.reader.publish(f"flock/v1/{SITE}/floor/reader/{FRAME}", layout)


@any_observer
async def test_observers_that_see_things_at_the_same_instant_give_each_one_id(is_camera):
    simulation = Simulation(noise_m=0.03)
    simulation.things = {n: ("person", 1.2 * n, 0) for n in range(5)}
    for name in "abc":
        simulation.add(name, is_camera=is_camera)
    await asyncio.sleep(0.5)
    for device in simulation.devices.values():
        assert set(device.floor.objects) == set(map(simulation.id_of, simulation.things))
    assert {each.observers for each in simulation.reader.floor.objects.values()} == {(*"abc",)}


@pytest.mark.parametrize("unconfirmed", ["calibration", "hall"])
async def test_unconfirmed_work_ends_the_coverage_and_keeps_the_detections(unconfirmed):
    simulation = Simulation()
    simulation.things["anna"] = "person", 2, 2
    world = simulation.add("a", is_camera=True).world
    await asyncio.sleep(1)
    assert simulation.reader.floor.is_watched(5, 5)
    if unconfirmed == "hall":
        world.floor_state.set_hall(FRAME, Hall(is_confirmed=False))
    else:
        world.unconfirmed.add("flockmq-camera-sensor")
    await asyncio.sleep(3)
    assert not simulation.reader.floor.is_watched(5, 5)
    assert simulation.objects_at("anna")


async def test_object_has_the_velocity_and_less_error_with_more_observers():
    simulation = Simulation()
    simulation.things["anna"] = walker(0, 0, 1.0, -0.5)
    simulation.add("a")
    await asyncio.sleep(3.1)
    (alone,) = simulation.objects_at("anna", within_m=0.05)
    assert (alone.vx_mps, alone.vy_mps) == pytest.approx((1.0, -0.5), abs=0.05)
    assert alone.age_ms == pytest.approx(100, abs=5)
    simulation.add("b")
    await asyncio.sleep(1)
    (shared,) = simulation.objects_at("anna", within_m=0.05)
    assert (shared.id, shared.observers) == (alone.id, ("a", "b"))
    assert shared.error_m < alone.error_m


async def test_things_at_one_place_stay_apart_if_their_kinds_differ_or_one_observer_sees_both():
    simulation = Simulation()
    simulation.things = {1: ("person", 0, 0), 2: ("person", 0.3, 0), 3: ("pallet", 0, 0)}
    simulation.add("a")
    simulation.add("b")
    await asyncio.sleep(2)
    kinds = sorted(each.kind for each in simulation.reader.floor.objects.values())
    assert kinds == ["pallet", "person", "person"]


@pytest.mark.slow_cases
@any_observer
@pytest.mark.parametrize("overlap_m", [1.0, 0.0, -1.0])
async def test_id_survives_a_walk_from_one_view_into_the_next(overlap_m, is_camera):
    simulation = Simulation(noise_m=0.02)
    simulation.things["anna"] = walker(0.1, 1, 1.0)
    simulation.add("z-left", box(0, 0, 4 + overlap_m, 2), is_camera=is_camera)
    simulation.add("right", box(4, 0, 9, 2), is_camera=is_camera, phase_s=0.07)
    await asyncio.sleep(1)
    first = simulation.id_of("anna")
    await asyncio.sleep(7)
    (found,) = simulation.reader.floor.objects.values()
    assert (found.id, found.observers) == (first, ("right",))


@any_observer
async def test_id_survives_the_loss_of_the_observer_that_made_it(is_camera):
    simulation = Simulation()
    simulation.things["anna"] = lambda now_s: ("person", min(now_s, 3), max(now_s - 3, 0))
    simulation.add("a", is_camera=is_camera)
    simulation.add("b", is_camera=is_camera, phase_s=1)
    await asyncio.sleep(2.9)
    first = simulation.id_of("anna")
    simulation.kill("a")  # its last track goes straight on, and Anna turns
    for _ in range(20):
        await asyncio.sleep(SCAN_S)
        assert [simulation.id_of("anna")] == [*simulation.reader.floor.objects] == [first]


@pytest.mark.slow
@any_observer
async def test_no_duplicates_are_left_a_second_after_a_partition_has_healed(is_camera):
    simulation = Simulation(noise_m=0.03)
    simulation.apart = {"a", "b"}
    simulation.things = {n: walker(0, 2 * n, 0.3 * n) for n in range(5)}
    a, _, c, _ = (simulation.add(name, is_camera=is_camera) for name in "abcd")
    await asyncio.sleep(4)
    one, other = set(a.floor.objects), set(c.floor.objects)
    assert len(one | other) == 10
    simulation.heal()
    await asyncio.sleep(1)
    ids = set(map(simulation.id_of, simulation.things))
    assert ids < one | other
    assert all(set(each.floor.objects) == ids for each in simulation.devices.values())


async def test_camera_is_not_believed_where_two_others_look_and_see_nothing():
    simulation = Simulation()
    for name in "abc":
        simulation.add(name, None, is_camera=True).view = HALL
    a, b, c = (simulation.devices[name] for name in "abc")

    async def scan(*seeing):
        for _ in range(4):
            for device in (a, b, c):
                device.scan([("person", 1, 1)] if device in seeing else [])
            await asyncio.sleep(SCAN_S)
        return len(simulation.reader.floor.objects)

    assert (await scan(a), await scan(a, b)) == (0, 1)


async def test_zone_has_no_count_once_its_observer_has_died():
    simulation = Simulation()
    define_zone(simulation, box(1, 1, 3, 3))
    simulation.add("a")
    await asyncio.sleep(1)
    assert simulation.reader.floor.zones["press"].count() == 0
    simulation.kill("a")
    await asyncio.sleep(2.5)
    assert simulation.reader.floor.zones["press"].count() is None


@pytest.mark.parametrize(
    ("sightings", "frame", "cause"),
    [
        ([Sighting("p", "person", "", 1.0, math.nan, 2.0)], "", "(nan, 2.0)"),
        ([Sighting("p", "person", "", 1.0, 2_000.0, 2_000.0)], "", "2.83 km from the origin"),
        ([Sighting("p", "person", "", 1.0, 2.0, 2.0, frame="odom")], "", "'odom' is unknown"),
        ([Sighting("p", "person", "", 1.0, 2.0, 2.0, frame="self")], "", "has no pose"),
        ([Sighting("p", "person", "", 1.0, "left", 2.0)], "", "give numbers"),
        ([Sighting("p", "person", "", 1.0, 10**400, 2.0)], "", "give numbers"),
        ([Sighting("p", None, "", 1.0, 2.0, 2.0)], "", "its class (`kind`) is None"),
        ([Sighting(1.5, "person", "", 1.0, 2.0, 2.0)], "", "its id is 1.5"),
        ([Sighting("p", "person", "", 1.0, 2.0, 2.0, error_m=math.nan)], "", "error_m is nan"),
        ([], "odom", "'odom' is unknown"),
    ],
)
async def test_refused_scan_names_its_cause_and_ends_the_count_at_once(sightings, frame, cause):
    simulation = Simulation()
    define_zone(simulation, box(1, 1, 3, 3))
    device = simulation.add("a", None)
    device.observer.see([], FloorScan(covers=HALL), time.monotonic_ns())
    await asyncio.sleep(0.01)
    assert device.floor.zones["press"].count() == 0
    device.observer.see(sightings, FloorScan(covers=HALL, frame=frame), time.monotonic_ns())
    assert device.floor.zones["press"].count() is None
    assert cause in device.rejected[0]


@pytest.mark.parametrize(
    ("scan", "cause"),
    [
        (FloorScan(pose=(0.0, 0.0, 90.0)), "radians, not degrees"),
        (FloorScan(pose=(math.nan, 0.0, 0.0)), "(nan, 0.0)"),
        (FloorScan(covers=((0.0, 0.0), (1.0, 1.0))), "covers has 2 points"),
        (FloorScan(covers=box(0, 0, 5_000, 5_000)), "km from the origin"),
        (FloorScan(covers=HALL, blind=(box(0, 0, math.inf, 1),)), "(inf, 0)"),
    ],
)
async def test_bad_pose_or_coverage_of_a_sensor_is_named_and_its_objects_still_count(scan, cause):
    device = Simulation().add("a", None)
    device.observer.see([Sighting("", "person", "", 1.0, 2.0, 2.0)], scan, time.monotonic_ns())
    assert (len(device.floor.objects), device.floor.coverages) == (1, ())
    assert cause in device.rejected[0]


async def test_distant_object_is_tracked_although_its_error_is_a_needle():
    device = Simulation().add("a", None, pose=[0, 0, 0])
    for _ in range(3):
        device.observer.see(
            [Sighting("", "ship", "", 1.0, 900.0, 900.0)], None, time.monotonic_ns()
        )
        await asyncio.sleep(SCAN_S)
    (found,) = device.floor.objects.values()
    assert (found.x_m, found.y_m, found.error_m > 10) == (900, 900, True)


async def test_observer_with_too_many_objects_says_so_and_claims_no_coverage():
    device = Simulation().add("a", None)
    device.view = HALL
    device.scan([("box", n % 20 * 2 - 19, n // 20 * 2 - 19) for n in range(TRACKS_MAX + 1)])
    assert (len(device.floor.objects), device.floor.coverages) == (TRACKS_MAX, ())
    assert device.rejected == [f"an observer can track at most {TRACKS_MAX} objects; send fewer"]


async def test_fast_observer_of_a_still_scene_sends_five_reports_a_second_and_news_at_once():
    simulation = Simulation()
    device = simulation.add("a", None)
    device.view = HALL
    for _ in range(100):
        device.scan([("pallet", 1, 1)])
        await asyncio.sleep(0.02)
    assert 10 <= len(simulation.sent) <= 12
    device.scan([("pallet", 1, 1), ("person", 5, 5)])
    assert len(device.floor.objects) == 2


async def test_objects_of_a_slow_observer_last_from_one_scan_to_the_next():
    device = Simulation().add("a", None)
    device.view = HALL
    for _ in range(4):
        device.scan([("pallet", 1, 1)])
        await asyncio.sleep(3)
        assert len(device.floor.objects) == 1


async def test_obstacle_on_the_edge_of_a_zone_stays_in_it_until_it_has_clearly_left():
    simulation = Simulation()
    define_zone(simulation, box(0, 0, 2, 2))
    device, zones = simulation.add("a", None), []
    device.view = HALL
    for x in (2.1, 1.9, 2.1, 2.3):
        for _ in range(10):
            device.scan([("person", x, 1)])
            await asyncio.sleep(SCAN_S)
        zones += [each.zones for each in device.sightings]
    assert zones == [(), ("press",), ("press",), ()]


def circler(x, y, phase):
    """Return a person who walks round a point at 0.8 m/s."""
    return lambda s: (
        "person",
        x + 2 * math.cos(phase + 0.4 * s),
        y + 2 * math.sin(phase + 0.4 * s),
    )


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(12))
async def test_invariants_hold_under_delay_loss_partitions_deaths_and_wrong_clocks(seed):
    simulation = Simulation(seed, delay_s=(0.005, 0.15), loss=0.1, noise_m=0.04)
    random = simulation.random
    simulation.things = {n: circler(6 * n - 9, 0, random.uniform(0, 6)) for n in range(4)}
    define_zone(simulation, box(-15, -5, 15, 5))

    def start(name):
        device = simulation.add(name, is_camera=name < "c", phase_s=random.uniform(0, SCAN_S))
        device.node.incarnation = len(simulation.sent) + 1
        device.clock_error_ms = clock_errors_ms[name]

    def check_safety():
        for device in simulation.devices.values():
            found = [simulation.objects_at(each, device, 1.5) for each in simulation.things]
            seen = [each for each in device.floor.objects.values() if each.age_ms < 1_000]
            assert {*seen} <= {each for near in found for each in near}, "no object is invented"
            zone = device.floor.zones["press"]
            assert zone.count() is None or device.floor.observers, "only observers give counts"

    def check_agreement():
        ids = set(map(simulation.id_of, simulation.things))
        for device in simulation.devices.values():
            assert set(device.floor.objects) == ids
            assert device.floor.zones["press"].count() == len(ids)
        return ids

    clock_errors_ms = {name: random.randint(-3_600_000, 3_600_000) for name in "abcd"}
    for name in "abcd":
        start(name)
    await asyncio.sleep(3)
    for _ in range(3):
        victim, *apart = random.sample("abcd", 3)
        simulation.kill(victim)
        simulation.apart = {*apart[: random.randint(0, 2)]}
        for _ in range(random.randint(2, 10)):
            await asyncio.sleep(0.5)
            check_safety()
        start(victim)
        await asyncio.sleep(1)  # the new observer has not heard of all ids
        simulation.heal()
        await asyncio.sleep(2)
        ids = check_agreement()
        await asyncio.sleep(1)
        assert check_agreement() == ids


@pytest.mark.slow
async def test_reports_of_four_cameras_on_ten_walkers_stay_below_half_a_megabit_a_second():
    simulation = Simulation(noise_m=0.05)
    simulation.things = {n: circler(7 * (n % 5) - 14, 7 * (n // 5), n) for n in range(10)}
    for index, name in enumerate("abcd"):
        simulation.add(name, is_camera=True, phase_s=0.05 * index)
    await asyncio.sleep(4)
    assert len(simulation.reader.floor.objects) == 10
    assert 8 * sum(len(topic) + len(payload) for topic, payload in simulation.sent) / 4 < 500_000
