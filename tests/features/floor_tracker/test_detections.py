"""What an observer keeps detecting is in its reports, where it was seen, and readers learn when it sees less."""

import asyncio
import math
import time

import pytest

from flockmq_agent.contract.payloads.floor import TRACKS_MAX, Coverage, Track, TrackReport
from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
from flockmq_agent.world.floor.observing import POSE_REPORT
from tests.agent.world.world_inputs import SITE
from tests.features.floor_tracker.simulation import FRAME, HALL, SCAN_S, Simulation, box

pytestmark = pytest.mark.virtual_time
any_observer = pytest.mark.parametrize("is_camera", [False, True], ids=["program", "camera"])
ANNA = "person", 1, 0


def observer(simulation=None, name="a", **settings):
    """Return a device that scans the hall when the test says so."""
    device = (simulation or Simulation()).add(name, None, **settings)
    device.view = HALL
    return device


def report_of(device):
    return next(each.report for each in device.floor.observers if each.device == device.device)


def see(device, *sightings, covers=HALL, **scan):
    device.observer.see(sightings, FloorScan(covers=covers, **scan), time.monotonic_ns())


def sighting(x, y=0.0, name="", kind="person", **more):
    return Sighting(name, kind, "", 0.0, x, y, **more)


def last_seen(track):
    (x, y), (vx, vy), age_s = track.position, track.velocity, track.age_ms / 1e3
    return track.detected_at or (x - vx * age_s, y - vy * age_s)


def is_reported(device, x, y=0.0):
    return any(math.dist(last_seen(each), (x, y)) < 0.17 for each in report_of(device).tracks)


def xs_of(device):
    return sorted(round(each.x_m, 1) for each in device.floor.objects.values())


async def film(device, frames, period_s=SCAN_S):
    """Scan each frame, and return the states of the tracks after each."""
    states = []
    for things in frames:
        device.scan(things)
        states.append(" ".join(each.state for each in report_of(device).tracks))
        await asyncio.sleep(period_s)
    return states


def announce(device, sensor, **fields):
    report = TrackReport(FRAME, 60_000, 60_000, **fields)
    device.publish(f"flock/v1/{SITE}/tracks/{device.device}/{sensor}", report)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_every_detection_in_a_restless_crowd_is_reported_at_its_place(seed):
    simulation = Simulation(seed)
    random = simulation.random
    devices = [observer(simulation, name, is_camera=name < "c") for name in "abc"]
    places = [(random.uniform(-2, 2), random.uniform(-2, 2)) for _ in range(8)]
    for _ in range(30):
        places = [(random.gauss(x, 0.3), random.gauss(y, 0.3)) for x, y in places]
        for device in devices:
            detected = random.sample(places, 6)
            device.scan([("person", *each) for each in detected])
            assert all(is_reported(device, *each) for each in detected)
            await asyncio.sleep(SCAN_S / 3)


async def test_detection_that_hardly_moves_the_filter_is_reported_at_once_and_after_a_miss():
    device = observer()
    for x in [3.0] * 100 + [2.5]:
        await asyncio.sleep(0.001)
        see(device, sighting(x, error_m=1.0))
    assert (xs_of(device), is_reported(device, 2.5)) == ([3.0], True)
    await film(device, [[], []])
    assert is_reported(device, 2.5)


async def test_camera_confirms_somebody_whom_it_detects_in_every_other_frame():
    assert await film(observer(is_camera=True), [[ANNA], []] * 4) == ["new"] * 4 + ["seen"] * 4


async def test_ghost_of_one_frame_leaves_at_its_second_miss():
    assert await film(observer(is_camera=True), [[ANNA], [], []]) == ["new", "new", ""]


@pytest.mark.parametrize(("missed", "state"), [(5, "new"), (30, "")])
async def test_somebody_who_was_overlooked_for_seconds_is_no_ghost(missed, state):
    scans = [[ANNA]] * 3 + [[]] * missed + [[ANNA], [], []]
    states = await film(observer(is_camera=True), scans, 0.45)
    assert states[-4:] == ["", "new", "new", state]


async def test_slow_camera_hides_somebody_only_at_the_third_miss():
    states = await film(observer(is_camera=True), [[ANNA]] * 3 + [[]] * 4, 0.6)
    assert states[2:] == ["seen", "seen", "seen", "hidden", ""]


@any_observer
async def test_track_outlasts_two_misses_after_a_hang(is_camera):
    device = observer(is_camera=is_camera)
    await film(device, [[ANNA]] * 3)
    await asyncio.sleep(8)
    assert await film(device, [[]] * 3) == ["hidden", "hidden", ""]


async def test_scan_after_hours_without_any_is_a_valid_report():
    assert await film(observer(), [[ANNA], []], 4_000) == ["seen", ""]


@any_observer
@pytest.mark.parametrize("per_s", [1, 2, 5, 10])
@pytest.mark.parametrize("speed_mps", [2, 3, 4, 5, 6, 9])
async def test_vehicle_is_one_object_with_its_speed_after_a_few_scans(speed_mps, per_s, is_camera):
    device = observer(is_camera=is_camera)
    await film(device, [[("forklift", speed_mps * n / per_s - 19, 0)] for n in range(5)], 1 / per_s)
    (found,) = device.floor.objects.values()
    assert found.vx_mps == pytest.approx(speed_mps, rel=0.2)


async def test_ghost_does_not_carry_off_a_new_track_that_is_missed():
    device = observer(is_camera=True)
    await film(device, [[ANNA], [("person", 3.5, 0)]], 0.5)
    assert is_reported(device, 1)


@pytest.mark.parametrize(("kind", "steady"), [("person", 1), ("forklift", 3)])
async def test_ids_that_swap_are_named_and_assigned_by_position(kind, steady):
    device = observer()
    for near, far in ["ab"] * steady + ["ba", "ab", "ba"]:
        see(device, sighting(1, 0, near, kind), sighting(-6, 0, far, kind))
        await asyncio.sleep(SCAN_S)
        tracks = [
            (each.obstacle, each.position, each.velocity) for each in report_of(device).tracks
        ]
        assert tracks == [(near, (1, 0), (0, 0)), (far, (-6, 0), (0, 0))]
    assert f"an id jumped further than a {kind} can move" in device.rejected[0]


async def test_id_that_is_reused_far_away_names_only_the_new_track():
    device = observer()
    for x in (1, 9, 9):
        see(device, sighting(x, name="p"))
        await asyncio.sleep(SCAN_S)
    assert [each.obstacle for each in report_of(device).tracks] == [None, "p"]
    assert len(device.rejected) == 1


async def test_id_that_passes_to_a_neighbour_leaves_the_missed_person_in_place():
    device = observer()
    for xs in [(1, 1.6)] * 3 + [(1.6,)] * 2:
        see(device, *(sighting(x, name=str(index)) for index, x in enumerate(xs)))
        await asyncio.sleep(SCAN_S)
        assert xs_of(device) == [1, 1.6]


async def test_ids_that_shift_along_a_list_leave_the_missed_person_in_place():
    device = observer()
    for xs in [(1, 2.5, 4)] * 3 + [(2.5, 4)] * 2:
        see(device, *(sighting(x, name=str(index)) for index, x in enumerate(xs)))
        await asyncio.sleep(SCAN_S)
        assert xs_of(device) == [1, 2.5, 4]


async def test_person_whom_a_quick_camera_has_detected_twice_is_reported_for_a_second():
    device = observer(is_camera=True)
    await film(device, [[ANNA]] * 2 + [[]] * 9, 0.1)
    assert is_reported(device, 1)


async def test_person_counts_for_one_more_scan_when_a_newcomer_beside_them_takes_their_track():
    device = observer()
    for x, nearest in [(1, 1)] * 3 + [(1.5, 1)]:
        see(device, sighting(x, name="0"))
        assert device.floor.nearest(0, 0)[0].x_m == nearest
        await asyncio.sleep(SCAN_S)


async def test_id_of_a_car_on_a_motorway_is_believed():
    device = observer()
    for step in range(8):
        see(device, sighting(8.0 * step, 0, "c", "car"))
        await asyncio.sleep(SCAN_S)
    assert (xs_of(device), device.rejected) == ([56], [])


@pytest.mark.parametrize(
    ("left", "right", "scans"),
    [(box(-9, -5, 1.8, 5), box(2, -5, 9, 5), 1), (None, None, 15)],
    ids=["outside each other's coverage", "staying apart"],
)
async def test_two_people_whom_two_observers_see_one_each_are_two_objects(left, right, scans):
    simulation = Simulation()
    vague, sharp = (observer(simulation, name) for name in "ab")
    for scan in range(1, 30):
        see(sharp, sighting(2.8), covers=right)
        await asyncio.sleep(SCAN_S / 2)
        see(vague, sighting(1, error_m=0.65), covers=left)
        await asyncio.sleep(SCAN_S / 2)
        assert scan < scans or xs_of(simulation.reader) == [1, 2.8]


async def test_tracks_that_move_out_of_each_others_coverage_are_split():
    simulation = Simulation()
    a, b = (observer(simulation, name) for name in "ab")
    for x in [0.1] * 5 + [0.4] * 25:
        see(a, sighting(-x, error_m=0.5), covers=box(-5, -5, 0, 5))
        await asyncio.sleep(SCAN_S / 2)
        see(b, sighting(x, error_m=0.5), covers=box(0, -5, 5, 5))
        await asyncio.sleep(SCAN_S / 2)
        assert x > 0.1 or len(xs_of(a)) == 1
    assert xs_of(a) == [-0.4, 0.4]


@any_observer
@pytest.mark.parametrize("names", ["a", "ab"])
async def test_person_who_is_detected_now_and_then_beside_another_keeps_a_track(names, is_camera):
    simulation, bert = Simulation(), ("person", 1.5, 0)
    devices = [observer(simulation, name, is_camera=is_camera) for name in names]
    for things in [[ANNA]] * 3 + [[ANNA, bert], [bert], [bert]] * 5:
        for device in devices:
            await film(device, [things], SCAN_S / len(names))
            assert is_reported(device, 1)


@pytest.mark.parametrize(("is_nominal", "state"), [(True, "seen"), (False, "doubted")])
async def test_coverage_that_is_only_a_range_is_no_witness(is_nominal, state):
    simulation = Simulation()
    camera = observer(simulation, is_camera=True)
    for name in ("r1", "r2"):
        announce(observer(simulation, name), "lidar", covers=Coverage(HALL, is_nominal=is_nominal))
    assert (await film(camera, [[ANNA]] * 3))[-1] == state


async def test_sighting_adopts_the_id_of_a_body_and_two_bodies_stay_two():
    simulation = Simulation()
    camera = observer(simulation, is_camera=True)
    await film(camera, [[("robot", 0.4, 0)]] * 3)
    for name, x in (("r1", 0.0), ("r2", 0.4)):
        body = Track(f"0-{name}", "robot", (x, 0), (0, 0), (0.04, 0, 0.04, 0.1))
        announce(observer(simulation, name), POSE_REPORT, tracks=(body,))
    await film(camera, [[("robot", 0.4, 0)]] * 5)  # a steady track is merged twice a second
    assert [each.object for each in report_of(camera).tracks] == ["0-r2"]
    assert xs_of(camera) == [0, 0.4]


@pytest.mark.parametrize("covers", [HALL, None])
@pytest.mark.parametrize("has_seen", [True, False])
async def test_blind_observer_says_so_at_once_and_until_it_sees_again(has_seen, covers):
    device, start_ns = observer(), time.monotonic_ns()
    if has_seen:
        see(device, sighting(1), covers=covers)
    for second in range(15):
        see(device, covers=covers, is_whole=False)
        (blind,) = device.floor.observers
        assert (blind.report.is_partial, blind.report.covers) == (True, None)
        assert len(blind.report.tracks) == (has_seen and second * 1.1 < 10)
        assert blind.scanned_ns <= max(start_ns, time.monotonic_ns() - 10e9) + 2e6
        await asyncio.sleep(1.1)
    for is_whole in (True, False, True):
        see(device, covers=covers, is_whole=is_whole)
        assert report_of(device).is_partial != is_whole


@pytest.mark.parametrize(
    ("scan", "is_news"),
    [
        ({"covers": box(0, 0, 3, 4)}, True),
        ({"blind": (box(0, 0, 1, 2),)}, True),
        ({"kinds": ("pallet",)}, True),
        ({"covers": box(0, 0, 3.9, 4)}, False),
    ],
)
async def test_coverage_that_shrinks_markedly_is_reported_at_once(scan, is_news):
    simulation, whole = Simulation(), {"covers": box(0, 0, 4, 4)}
    device = observer(simulation)
    see(device, **whole)
    see(device, **whole | scan)
    assert len(simulation.sent) == 1 + is_news


@pytest.mark.parametrize(
    ("kind", "is_whole"), [("k" * 32, True), ("人" * 32, False)], ids=["long", "too long"]
)
async def test_report_that_outgrows_a_payload_keeps_the_detections_or_is_partial(kind, is_whole):
    device = observer(extent_m=1e7)
    for off_m in (0.11, 0.77):
        places = [(n * 9 + off_m - 5e6, off_m - 5e6) for n in range(TRACKS_MAX)]
        sightings = [sighting(*each, f"{n:032}", kind, error_m=1) for n, each in enumerate(places)]
        see(device, *sightings, covers=box(-6e6, -6e6, 0, 0))
        await asyncio.sleep(SCAN_S)
    report = report_of(device)
    assert report.tracks[0].position == pytest.approx(places[0], abs=0.01)
    assert (len(report.tracks) == TRACKS_MAX) == (report.covers is not None) == is_whole
    assert report.is_partial == bool(device.rejected) == (not is_whole)
