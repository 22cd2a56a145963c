"""A faulty or dishonest observer can add objects, but cannot remove or move far those that others see."""

import asyncio
import time

import pytest

from flockmq.features.floor_tracker import tracker
from flockmq_agent.contract.payloads.floor import TRACKS_MAX, Coverage, Landmark, Track, TrackReport
from tests.agent.world.world_inputs import SITE
from tests.features.floor_tracker.simulation import FRAME, HALL, SCAN_S, Simulation, walker

pytestmark = pytest.mark.virtual_time
CERTAIN = (1e-4, 0.0, 1e-4, 1e-4)
LIAR = "0-liar"
"""The first of all devices by name, which wins ties."""


def lie(liar, tracks, **fields):
    fields = {"ttl_ms": 60_000, "period_ms": 60_000, "covers": Coverage(HALL), **fields}
    report = TrackReport(frame=FRAME, tracks=tuple(tracks), **fields)
    liar.publish(f"flock/v1/{SITE}/tracks/{LIAR}/sensor", report)


def copy_of(object_id, x, y, *, kind="person", velocity=(0, 0), variance=CERTAIN, state="seen"):
    return Track(object_id, kind, (x, y), velocity, variance, state)


LIES = {
    "empty view": lambda *_: [],
    "far away": lambda i, x, y: [copy_of(i, x + 30, y)],
    "end of the world": lambda i, x, y: [copy_of(i, 1e8, -1e8)],
    "a little off": lambda i, x, y: [copy_of(i, x, y + 0.7)],
    "hidden": lambda i, x, y: [copy_of(i, x, y, state="hidden")],
    "other kind": lambda i, x, y: [copy_of(i, x, y, kind="shadow")],
    "racing": lambda i, x, y: [copy_of(i, x, y, velocity=(100, -100))],
    "racing and hidden": lambda _, x, y: [copy_of("0-a", x, y, velocity=(99, 0), state="hidden")],
    "senior id": lambda _, x, y: [copy_of("0-a", x, y)],
    "highest id": lambda _, x, y: [copy_of("999999999999-z", x, y)],
    "nearly singular": lambda i, x, y: [copy_of(i, x + 5, y + 5, variance=(1e4, 9994, 1e4, 1e4))],
    "needle": lambda i, x, y: [copy_of(i, x + 5, y, variance=(1e4, 0.999, 1e-4, 1e-4))],
}


@pytest.mark.parametrize("observers", ["a", "ab"])
@pytest.mark.parametrize("name", LIES)
async def test_lie_about_an_object_neither_removes_it_nor_moves_it_far(name, observers):
    simulation = Simulation(noise_m=0.02)
    simulation.things["anna"] = walker(0, 0, 1.0)
    liar = simulation.add(LIAR, None)
    for index, each in enumerate(observers):
        simulation.add(each, is_camera=True, phase_s=0.07 * index)
    await asyncio.sleep(1)
    for _ in range(20):
        assert simulation.objects_at("anna", within_m=1)
        object_id = simulation.reader.floor.observers[-1].report.tracks[-1].object
        lie(liar, LIES[name](object_id, *simulation.place_of("anna")[1:]))
        await asyncio.sleep(SCAN_S / 2)


async def test_report_from_long_ago_does_not_move_an_object():
    simulation = Simulation()
    simulation.things["anna"] = "person", 1, 1
    liar = simulation.add(LIAR, None)
    simulation.add("a")
    await asyncio.sleep(1)
    track = copy_of(simulation.id_of("anna"), 1, 1, velocity=(1, 1), variance=(1e-4, 0, 1e-4, 1e4))
    lie(liar, [track], delay_ms=3_600_000)
    await asyncio.sleep(1)
    assert simulation.objects_at("anna")


@pytest.mark.parametrize("object_id", ["pallet-7", "9" * 30 + "-a", "-", "x"])
async def test_landmark_with_a_malformed_id_does_not_stop_observers(object_id):
    simulation = Simulation()
    observer = simulation.add("a", None)
    landmark = Landmark(FRAME, "pallet", (1, 1), 0.1)
    observer.publish(f"flock/v1/{SITE}/landmark/{object_id}", landmark)
    observer.view = HALL
    observer.scan([("pallet", 1, 1)])
    (found,) = observer.floor.objects.values()
    assert (found.observers, found.at_ns) == (("a",), time.monotonic_ns())


async def test_echo_of_two_new_tracks_does_not_keep_cameras_from_confirming_each_other():
    simulation = Simulation()
    liar = simulation.add(LIAR, None)
    lie(liar, [])
    for each in "ab":
        simulation.add(each, is_camera=True)
    await asyncio.sleep(SCAN_S * 1.5)
    simulation.things["anna"] = "person", 1, 1
    for _ in range(10):
        await asyncio.sleep(SCAN_S)
        lie(liar, [copy_of(each, 1, 1, state="new") for each in liar.floor.tracks])
    assert simulation.objects_at("anna")


@pytest.mark.parametrize("state", ["new", "doubted", "hidden"])
@pytest.mark.parametrize("off_m", [0.6, 0.7, 0.8, 0.9])
async def test_echo_beside_each_track_does_not_keep_a_camera_from_following_a_person(off_m, state):
    simulation = Simulation(noise_m=0.02)
    simulation.things["anna"] = "person", 0, 0
    liar, camera = simulation.add(LIAR, None), simulation.add("a", is_camera=True)
    await asyncio.sleep(1)
    for _ in range(40):
        assert simulation.objects_at("anna", within_m=1)
        tracks = camera.floor.observers[-1].report.tracks
        lie(liar, [copy_of(each.object, 0, off_m, state=state) for each in tracks])
        await asyncio.sleep(SCAN_S / 4)


async def test_pile_of_false_tracks_is_compared_only_up_to_the_limit(monkeypatch):
    compared, candidates = [], tracker.merge_candidates
    monkeypatch.setattr(
        tracker, "merge_candidates", lambda all_: compared.append(len(all_)) or candidates(all_)
    )
    simulation = Simulation()
    simulation.things["anna"] = "person", 0, 0
    liar = simulation.add(LIAR, None)
    simulation.add("a", is_camera=True)
    lie(liar, [copy_of(f"1-x{number}", 2, 2) for number in range(TRACKS_MAX)])
    await asyncio.sleep(5 * SCAN_S)
    assert max(compared) == tracker.CELL_OBJECTS_MAX + 1
    assert simulation.objects_at("anna")
