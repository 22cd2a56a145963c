"""From sightings to obstacle events."""

import math
from types import SimpleNamespace

from flockmq_agent.contract.limits import BOOT_BITS
from flockmq_agent.contract.messages import Obstacle, decode
from flockmq_agent.core.interfaces.sensor import Sighting
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.sensors.obstacle_events import OBSTACLES_MAX, ObstacleTracker
from flockmq_agent.sensors.publisher import ObservationPublisher
from flockmq_broker.base.errors import Refused

TTL_MS = 10_000


class Tracker(ObstacleTracker):
    """Sets its monotonic clock to the time of each update."""

    def __init__(self, incarnation=0):
        self.now_ms = 0
        super().__init__(TTL_MS, lambda: incarnation, lambda: self.now_ms * 1_000_000)

    def update(self, sightings, at_ms):
        self.now_ms = at_ms
        return super().update(sightings, at_ms)


def car(name):
    return Sighting(name, "vehicle", "n", 4.0)


def said(events):
    return [(obstacle, event.state, event.version) for obstacle, event in events]


def test_obstacle_has_one_event_when_it_appears_and_one_when_it_goes():
    tracker = Tracker()
    assert said(tracker.update([car("a"), car("b")], 0)) == [
        ("a", "present", 1),
        ("b", "present", 1),
    ]
    assert said(tracker.update([car("a"), car("b")], 1_000)) == []
    assert said(tracker.update([car("b")], 2_000)) == [("a", "gone", 2)]
    assert said(tracker.update([car("b")], 3_000)) == []


def test_obstacle_is_published_again_at_half_its_lifetime():
    tracker = Tracker()
    tracker.update([car("a")], 0)
    assert said(tracker.update([car("a")], 4_999)) == []
    assert said(tracker.update([car("a")], 5_000)) == [("a", "present", 2)]
    assert tracker.appeared == 1


def test_obstacle_is_published_again_after_the_wall_clock_went_back():
    tracker = Tracker()
    tracker.update([car("a")], 0)
    tracker.now_ms = TTL_MS // 2
    ((_, event),) = ObstacleTracker.update(tracker, [car("a")], -3_600_000)
    assert event.at_ms == -3_600_000


def test_returning_obstacle_continues_its_versions():
    tracker = Tracker()
    tracker.update([car("a")], 0)
    tracker.update([], 1_000)
    assert said(tracker.update([car("a")], 2_000)) == [("a", "present", 3)]


def test_versions_are_forgotten_after_the_last_expiry():
    tracker = Tracker()
    tracker.update([car("a")], 0)
    tracker.update([], 1_000)
    tracker.update([], 1_001 + TTL_MS)
    assert said(tracker.update([car("a")], 1_002 + TTL_MS)) == [("a", "present", 1)]


def event(state, version):
    return Obstacle(
        kind="vehicle", state=state, approach="n", distance_m=4.0, version=version, at_ms=0, ttl_ms=TTL_MS
    )  # fmt: skip


def test_remembered_obstacles_continue_after_a_restart():
    tracker = Tracker()
    tracker.remember("a", event("present", 5))
    tracker.remember("a", event("present", 3))
    tracker.remember("b", event("gone", 8))
    assert said(tracker.update([car("b")], 1_000)) == [("b", "present", 9), ("a", "gone", 6)]


def test_obstacle_from_before_a_restart_is_published_again_at_once():
    tracker = Tracker()
    tracker.remember("a", event("present", 5))
    assert said(tracker.update([car("a")], 1)) == [("a", "present", 6)]
    assert said(tracker.update([car("a")], 2)) == []


def test_obstacle_goes_although_its_last_sighting_was_invalid():
    """A camera may give an infinite distance for one that is leaving."""
    published, rejected, tracker = [], [], Tracker()
    node = SimpleNamespace(
        device="d", publish_nowait=lambda _, payload: published.append(payload), clock=lambda: 0
    )
    publisher = ObservationPublisher(
        LocalDevice(node, "s"), tracker, lambda *reason: rejected.append(reason)
    )
    far = car("a")._replace(distance_m=math.inf)
    for now_ms, cars in ((0, [car("a")]), (TTL_MS // 2, [far]), (TTL_MS // 2, [])):
        tracker.now_ms = now_ms
        publisher._local_device.now_ms = lambda now_ms=now_ms: now_ms
        publisher.publish_obstacles(cars)
    assert [decode("obstacle", payload).state for payload in published] == ["present", "gone"]
    assert len(rejected) == tracker.appeared == 1


def test_invalid_obstacle_does_not_count():
    tracker = Tracker()
    tracker.update([car("a")], 0)
    tracker.revert("a")
    assert tracker.appeared == 0
    assert said(tracker.update([], 1)) == []


def test_refused_event_is_published_at_the_next_observation():
    reasons = ["full", "full", None, "full", None]

    def publish_nowait(topic, payload):
        if reason := reasons.pop(0):
            raise Refused(reason)

    node = SimpleNamespace(device="d", publish_nowait=publish_nowait, clock=lambda: 0)
    publisher = ObservationPublisher(LocalDevice(node, "s"), Tracker(), lambda *_: None)
    seen = [publisher.publish_obstacles(cars) for cars in ([car("a")],) * 4 + ([],) * 3]
    assert [[key for key, _ in keys] for keys in seen] == [
        [], [], ["d/a/3/present"], [], [], ["d/a/5/gone"], [],
    ]  # fmt: skip


def test_sighting_with_a_number_as_its_id_is_rejected():
    node = SimpleNamespace(device="d", publish_nowait=lambda *_: None, clock=lambda: 0)
    rejected = []
    publisher = ObservationPublisher(
        LocalDevice(node, "s"), Tracker(), lambda *reason: rejected.append(reason)
    )
    assert len(publisher.publish_obstacles((car(7), car("b")))) == 1
    assert rejected == [
        ("sighting", "its id 7 is not text of 1 to 32 characters of a-z, 0-9 and -")
    ]


def test_number_of_obstacles_in_sight_is_limited():
    tracker = Tracker()
    crowd = [car(f"c-{number}") for number in range(OBSTACLES_MAX + 10)]
    assert len(tracker.update(crowd, 0)) == OBSTACLES_MAX


def test_restarted_device_reuses_no_version():
    before = Tracker(3)
    old = [version for _, _, version in said(before.update([car("a")], 0) + before.update([], 1))]
    after = Tracker(4)
    ((_, state, version),) = said(after.update([car("a")], 2))
    assert state == "present"
    assert version == (4 << BOOT_BITS) + 1 > max(old)
    after.remember("a", event("gone", max(old)))
    assert said(after.update([car("a")], 3)) == []


def test_obstacle_that_has_moved_much_is_published_again_but_at_most_once_a_second():
    tracker, start = Tracker(), Sighting("a", "person", "left", 10.0, 10.0, 0.0, frame="self")
    steps = [
        (0, start, True),
        (500, start._replace(distance_m=5.0), False),
        (1_000, start._replace(distance_m=9.0), False),
        (1_100, start._replace(distance_m=5.0), True),
        (2_100, start._replace(distance_m=5.0, y_m=2.0), True),
        (3_100, start._replace(distance_m=5.0, y_m=2.0, approach="ahead"), True),
    ]
    for at_ms, sighting, is_published in steps:
        assert bool(tracker.update([sighting], at_ms)) == is_published, at_ms


def test_movement_on_a_floor_causes_no_event():
    tracker, start = Tracker(), Sighting("a", "person", "", 9.0, 9.0, 0.0, tracked=True)
    tracker.update([start], 0)
    assert tracker.update([start._replace(distance_m=1.0, x_m=1.0)], 4_000) == []
