"""Queries through the spatial index give what the whole map gives, and fuse only what is near."""

import math
import random
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq.features.floor_tracker.landmarks import LANDMARKS_MAX
from flockmq_agent.contract.payloads.floor import Coverage, Track
from flockmq_agent.world.floor import view
from flockmq_agent.world.floor.coverage import Views, survey
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.values.floor_values import FloorMoment
from tests.agent.world.floor.reports import FRAME, NOW_NS, landmark, layout, report, track, world_of
from tests.agent.world.world_inputs import S

KINDS = ("person", "pallet")


def square(x, y, half):
    return tuple((x + i * half, y + j * half) for i, j in ((-1, -1), (1, -1), (1, 1), (-1, 1)))


def random_hall(rng):
    """Return messages in which observers mostly agree, but are also late, fast, vague or far off."""

    def near(place, *spreads_m):
        spread_m = rng.choice(spreads_m)
        return rng.gauss(place[0], spread_m), rng.gauss(place[1], spread_m)

    def sighting(number):
        at, (xx, yy) = near(homes[number], 0.1, 0.1, 1, 20), rng.choices((1e-3, 0.02, 2), k=2)
        variance = xx, rng.uniform(-0.99, 0.99) * math.sqrt(xx * yy), yy, rng.choice((0.1, 9))
        return Track(
            f"{number}-a", KINDS[number % 2 ^ (rng.random() < 0.1)], at, near((0, 0), 0, 1, 5), variance,
            rng.choice(("seen", "seen", "new", "doubted", "hidden")), rng.choice((0, 0, 400, 1_500)), None,
            *(rng.choice((None, None, near(at, 0.5, 5))) for _ in range(2)),
        )  # fmt: skip

    homes = [near((0, 0), 3, 15) for _ in range(16)]
    messages = [layout("reader", (*near((0, 0), 5), 1), press=square(*homes[0], 2))]
    for at in range(1, 13):
        tracks, covers = map(sighting, rng.sample(range(16), 5)), square(*near((0, 0), 10), 8)
        fields = {"at": at, "covers": Coverage(covers), "delay_ms": rng.choice((0, 100, 3_000))}
        messages.append(report(rng.choice("abcdefgh"), *tracks, **fields))
        messages.append(landmark(f"{rng.randrange(32)}-a", *near(homes[at % 3], 0.3), at=at))
    return messages


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_local_answers_equal_those_from_the_whole_map(number):
    rng, world = random.Random(number), world_of()
    for message in (messages := random_hall(rng)):
        world.apply(message, NOW_NS)
        # One index is built step by step, with a cached vicinity, and the other at once.
        world.floor(FRAME).is_watched(rng.gauss(0, 3), 0)
    floor, whole = world.floor(FRAME), world_of(*reversed(messages)).floor(FRAME)
    moment = FloorMoment(world.floors(), FRAME, "reader", NOW_NS + rng.choice((0, S // 2, 2 * S)))
    here, outline = moment.pose[:2], floor.outlines["press"]

    for kinds in ((), KINDS[:1], KINDS[1:]):
        objects = [each for each in whole.cautious if not kinds or each.object.kind in kinds]
        places = sorted(
            (math.dist(here, place), each.object.id, place)
            for each in objects
            for place in each.places(moment.now_ns)
        )
        # Queries share a search, however far the earlier ones have read it.
        begun = moment.places(kinds, begun_m := rng.choice((4, math.inf)))
        first = list(islice(begun, rng.randrange(3)))
        for range_m in rng.sample((2, 6, math.inf), 3):
            found = [(e.source.object.id, e.place) for e in moment.places(kinds, range_m)]
            assert found == [each[1:] for each in places if each[0] <= range_m]
        assert [*first, *begun] == list(moment.places(kinds, begun_m))
        nearest = [each.nearest_to(*here) for each in objects]
        nearest.sort(key=lambda each: (math.dist(here, (each.x_m, each.y_m)), each.id))
        assert floor.nearest(*here, 3, kinds) == nearest[:3]
    zone, ground = floor.zone("press"), moment.ground(Sector(4))
    assert set(zone.objects) == {e.object for e in whole.cautious if e.may_be_in(outline)}
    assert zone.is_watched() == view.Zone("press", outline, (), whole.coverages).is_watched()
    assert floor.survey(ground, None).gaps == survey(ground, Views(whole.coverages), None)[1]


def test_nearest_fuses_nothing_beyond_its_answer_however_far_that_is(monkeypatch):
    people = [track(f"{each}-a", 100 * each, 0) for each in range(1, 9)]
    floor = world_of(report("a", *people), landmark("9-a", 1, 0)).floor(FRAME)
    fused, fuse = [], view.fused_objects
    monkeypatch.setattr(view, "fused_objects", lambda *of: fused.append(of[0]) or fuse(*of))

    assert floor.count_ids() == 9
    assert [each.x_m for each in floor.nearest(0, 0, 2, ["person"])] == [100, 200]
    assert fused == ["1-a", "2-a"]


def test_view_keeps_its_answers_when_the_world_moves_on():
    world = world_of(report("a", track("1-a", 1, 0)), landmark("2-a", 2, 0))
    before = world.floor(FRAME)
    world.apply_batch([report("a", track("3-a", 3, 0), at=1), landmark("2-a", 40, 0, at=1)], NOW_NS)

    assert [each.x_m for each in world.floor(FRAME).nearest(0, 0, 9)] == [3, 40]
    assert [each.x_m for each in before.nearest(0, 0, 9)] == [1, 2]


def test_long_row_of_landmarks_that_hide_each_other_is_thinned_as_on_the_map():
    floor = world_of(*(landmark(f"{n}-a", 0.3 * n, 0) for n in range(40))).floor(FRAME)

    assert len(floor.same_as) == 40 - len(floor.objects) >= 40 / 3  # as in any maximal matching
    assert {each.id for each in floor.nearest(20, 0, 40)} == floor.objects.keys()


def test_last_report_of_a_distant_observer_is_lost_if_the_robot_has_come_near():
    world, covers = world_of(), Coverage(square(100, 0, 5))
    world.floor_state.needs.add(Need("", Sector(), frozenset()))
    lost = world.floor_state.remember_lost((), NOW_NS)
    world.floor_state.set_own_pose(OwnPose(FRAME, NOW_NS, (0, 0, 0)))
    world.apply(report("a", covers=covers), NOW_NS)
    world.apply(report("a", track("1-a", 100, 0), covers=covers, at=1), NOW_NS)
    world.floor_state.set_own_pose(OwnPose(FRAME, NOW_NS, (99, 0, 0)))
    world.expire_until(NOW_NS + 3 * S)

    assert [each.track.object for each in lost.failed()] == ["1-a"]


@pytest.mark.long
def test_one_device_can_write_the_landmarks_of_a_warehouse():
    pallets = (landmark(f"{n}-a", n % 200, n // 200) for n in range(LANDMARKS_MAX))

    assert len(world_of(*pallets).floor(FRAME).landmarks) == LANDMARKS_MAX > 10_000
