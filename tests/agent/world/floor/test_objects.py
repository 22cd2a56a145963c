"""The objects that a reader makes of reports, landmarks and plain obstacles."""

import random

import orjson
import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import SENSORS_MAX
from flockmq_agent.contract.messages import Obstacle
from flockmq_agent.world.floor.summary import floor_summary
from flockmq_agent.world.reducer import Outcome
from tests.agent.world.floor.reports import (
    FRAME,
    NOW_NS,
    floor_of,
    landmark,
    layout,
    report,
    track,
    world_of,
)
from tests.agent.world.world_inputs import SITE, WALL_MS, S, clock, deletion, delivered


def obstacle(device, x, y, frame=FRAME, at=0, **fields):
    event = Obstacle(
        kind="Person", state="present", approach="", distance_m=1.0, x_m=x, y_m=y, frame=frame,
        version=1, at_ms=WALL_MS, ttl_ms=10_000, **fields,
    )  # fmt: skip
    topic = f"flock/v1/{SITE}/obstacle/{device}/p"
    return delivered(device, clock(at), topic, event, published_ns=NOW_NS)


def test_tracks_with_one_id_are_one_object_that_is_nearer_to_the_more_certain():
    sure = report("a", track("1-a", 1.0, 2.0, error_m=0.1), sensor="door")
    unsure = report("b", track("1-a", 1.5, 2.0, error_m=0.2))
    (found,) = floor_of(sure, unsure).objects.values()
    assert (found.id, found.kind, found.observers) == ("1-a", "person", ("a/door", "b"))
    assert (found.x_m, found.y_m, found.error_m) == pytest.approx((1.1, 2.0, 125**-0.5))


def test_older_scan_is_moved_to_the_time_of_the_newer_one():
    early = report("a", track("1-a", 0.8, 0, velocity=(1, 0)), delay_ms=200)
    (found,) = floor_of(early, report("b", track("1-a", 1, 0, velocity=(1, 0)))).objects.values()
    assert (found.x_m, found.at_ns) == (pytest.approx(1), NOW_NS)
    assert found.position_at(NOW_NS + S // 2) == pytest.approx((1.5, 0))
    assert found.position_at(NOW_NS + 60 * S) == pytest.approx((2, 0))


@pytest.mark.parametrize(
    ("states", "count"),
    [("seen", 1), ("new new", 0), ("hidden", 0), ("doubted new", 0), ("doubted doubted", 1)],
)
def test_only_confirmed_tracks_make_an_object(states, count):
    reports = [report(f"d{n}", track("1-a", 0, 0, state=s)) for n, s in enumerate(states.split())]
    assert len(floor_of(*reports).objects) == count


def test_contradicting_tracks_are_two_objects_and_the_majority_keeps_the_id():
    places = {"a": 50, "b": 1, "c": 1}
    objects = floor_of(*(report(name, track("1-a", x, 0)) for name, x in places.items())).objects
    assert sorted(each.x_m for each in objects.values()) == pytest.approx([1, 50])
    assert objects["1-a"].observers == ("b", "c")


def test_frames_are_not_fused_and_one_of_several_must_be_named():
    yard = report("b", track("2-b", 0, 0), frame="yard")
    snapshot = world_of(report("a", track("1-a", 0, 0)), yard).snapshot()
    assert ([*snapshot.objects], [*snapshot.floor("yard").objects]) == (["1-a", "2-b"], ["2-b"])
    assert not snapshot.floor("roof").objects
    with pytest.raises(ValueError, match="specify one of the frames hall, yard"):
        snapshot.floor()


def test_report_expires_by_its_age_and_an_earlier_snapshot_keeps_it():
    world = world_of(report("a", track("1-a", 0, 0), at=-3_600_000))
    before = world.snapshot()
    assert world.next_floor_expiry_ns == NOW_NS + 2_500_000_000
    world.expire_until(NOW_NS + 2 * S)
    assert world.snapshot().objects
    world.expire_until(NOW_NS + 3 * S)
    assert (len(before.objects), len(world.snapshot().objects)) == (1, 0)
    assert world.next_floor_expiry_ns is None


def test_obstacle_without_a_track_is_an_object_if_it_has_a_shared_frame():
    snapshot = world_of(obstacle("old", 3, 4), obstacle("robot", 1, 0, "self")).snapshot()
    (found,) = snapshot.objects.values()
    assert (found.kind, found.x_m, found.y_m, found.observers) == ("person", 3, 4, ("old",))
    assert ([each.device for each in snapshot.unplaced()], snapshot.object_count()) == (
        ["robot"],
        2,
    )


def test_obstacle_has_the_position_of_its_track_between_events():
    moved = replace(track("1-a", 5, 4, velocity=(1, 0)), obstacle="p")
    snapshot = world_of(obstacle("a", 3, 4, tracked=True), report("a", moved, at=1)).snapshot()
    event = snapshot.obstacles["a", "p"].event
    assert (event.x_m, event.velocity_mps, [*snapshot.objects]) == (5, (1, 0), ["1-a"])


def test_obstacle_that_is_read_alone_follows_the_newest_report_until_that_expires():
    event = obstacle("a", 3, 4, tracked=True)
    world = world_of(event)
    for x in (5, 6):
        world.apply(report("a", replace(track("1-a", x, 4), obstacle="p"), at=x), NOW_NS)
    assert world.view_item(event.topic)[1].event.x_m == 6
    world.apply(report("a", replace(track("1-a", 7, 4), obstacle="p"), at=7), NOW_NS)
    world.expire_until(NOW_NS + 3 * S)
    assert world.view_item(event.topic)[1].event.x_m == 3


def test_report_fuses_only_its_own_objects_again_and_an_earlier_view_keeps_its_positions():
    world = world_of(report("a", track("1-a", 1, 0)), report("b", track("2-b", 5, 0)))
    unread = world.floor(FRAME)
    world.apply(report("a", track("1-a", 2, 0), at=1), NOW_NS)
    before = world.floor(FRAME).objects
    world.apply(report("a", track("1-a", 3, 0), at=2), NOW_NS)
    after = world.floor(FRAME).objects
    assert after["2-b"] is before["2-b"]
    assert [each["1-a"].x_m for each in (unread.objects, before, after)] == [1, 2, 3]


def test_nearest_objects_come_first_and_may_be_limited_to_kinds():
    tracks = track("1-a", 9, 0), track("2-a", 2, 0, "pallet"), track("3-a", 4, 0)
    floor = floor_of(report("a", *tracks))
    assert [each.id for each in floor.nearest(0, 0, 2)] == ["2-a", "3-a"]
    for kinds in (["person"], "person", ["Person"]):
        assert [each.id for each in floor.nearest(0, 0, 5, kinds)] == ["3-a", "1-a"]


def test_removed_device_leaves_no_objects_and_no_zones():
    zone = (0, 0), (1, 0), (1, 1)
    world = world_of(report("a", track("1-a", 0, 0)), obstacle("a", 3, 4), layout("a", press=zone))
    world.revocation.hide_influence({"a"})
    assert not world.floors()


def random_messages(chance, clock_errors_ms):
    """Return what four observers say about a few objects that they do not agree on."""
    messages = [layout("a", press=((0, 0), (2, 0), (2, 2))), layout("b", (1, 1, 0))]
    for device, error_ms in zip("abcd", clock_errors_ms, strict=True):
        for step in range(3):
            tracks = [
                track(
                    f"{number}-x",
                    chance.gauss(number, 0.5),
                    chance.gauss(1, 0.5),
                    chance.choice(["person", "person", "pallet"]),
                    chance.choice(["seen", "seen", "doubted", "new", "hidden"]),
                    (chance.gauss(0, 1), chance.gauss(0, 1)),
                )
                for number in chance.sample(range(6), 4)
            ]
            published_ns = NOW_NS - (2 - step) * S - chance.randrange(S)
            messages.append(report(device, *tracks, at=error_ms + step, published_ns=published_ns))
        written = landmark(f"9-{device}", chance.gauss(3, 0.3), 1, device, error_ms)
        messages += [written, obstacle(device, chance.random(), 5, at=error_ms)]
        if chance.random() < 0.3:
            messages.append(deletion(written, error_ms + 1))
    return messages


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_same_messages_give_the_same_objects_in_any_order_and_with_any_clocks(seed):
    chance = random.Random(seed)
    for scene in range(10):
        floors = []
        for _ in range(4):
            clock_errors_ms = [chance.randint(-3_600_000, 3_600_000) for _ in range(4)]
            messages = random_messages(random.Random(f"{seed} {scene}"), clock_errors_ms)
            messages += chance.sample(messages, 5)
            chance.shuffle(messages)
            world = world_of()
            for message in messages:
                world.apply(message, NOW_NS)
                if chance.random() < 0.2:
                    world.expire_until(NOW_NS)
                    assert world.snapshot().objects is not None
            world.expire_until(NOW_NS)
            floor = world.floor(FRAME)
            floors.append((dict(floor.objects), floor_summary(floor, "b", NOW_NS)))
        assert floors[0][0]
        assert all(each == floors[0] for each in floors)


def test_extreme_but_valid_reports_give_finite_objects():
    chance = random.Random(0)

    def extreme(object_id):
        x, y, vx, vy = (chance.choice((-limit, 0, limit)) for limit in (1e8, 1e8, 100, 100))
        xx, yy, vv = chance.choices((1e-4, 1e4), k=3)
        xy = chance.choice((-0.9994, 0, 0.9994)) * (xx * yy) ** 0.5
        return replace(track(object_id, x, y, velocity=(vx, vy)), variance=(xx, xy, yy, vv))

    reports = [
        report(device, *(extreme(f"{n}-a") for n in range(100)), delay_ms=delay_ms)
        for device, delay_ms in zip("abcd", (0, 0, 1, 3_600_000), strict=True)
    ]
    summary = floor_summary(floor_of(*reports, layout("a", (1e8, -1e8, 7))), "a", NOW_NS)
    assert len(summary["objects"]) > 100
    assert b"null" not in orjson.dumps(summary["objects"])  # orjson's NaN


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda r: r["tracks"].append(r["tracks"][0]), "two tracks have the same object"),
        (lambda r: r["tracks"][0].update(variance=[1, 1, 1, 1]), "not positive definite"),
        (lambda r: r["tracks"][0].update(position=[1e9, 0]), "position"),
        (lambda r: r["tracks"][0].update(object="pallet-7"), "object"),
        (
            lambda r: r.update(covers={"outline": [[0, 0]] * 3, "blind": [[[0, 0]] * 128] * 32}),
            "points",
        ),
    ],
)
def test_report_that_would_mislead_or_stall_readers_is_refused(change, cause):
    message = report("a", track("1-a", 0, 0))
    change(fields := orjson.loads(message.payload))
    world = world_of()
    assert world.apply(replace(message, payload=orjson.dumps(fields)), NOW_NS) is Outcome.INVALID
    assert cause in world.statistics().last_invalid["tracks"].reason


@pytest.mark.slow
def test_one_device_counts_with_no_more_observers_than_it_can_have():
    """Splitting the contradicting tracks of one id takes quadratic time."""
    reports = [report("a", track("1-a", 9 * n, 0), sensor=f"s{n}") for n in range(300)]
    floor = floor_of(*reports, report("b", track("2-b", 0, 5)))
    assert len(floor.objects) == len(floor.observers) == SENSORS_MAX + 1


@pytest.mark.parametrize("order", [1, -1], ids=["in order", "overtaken"])
def test_report_after_a_reboot_with_an_older_clock_replaces_the_one_before(order):
    before = report("a", track("1-a", 5, 0), at=60_000)
    after = replace(report("a", track("1-b", 1, 0), at=0), incarnation=before.incarnation + 1)
    assert [*floor_of(*[before, after][::order]).objects] == ["1-b"]
