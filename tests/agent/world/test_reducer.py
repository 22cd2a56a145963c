import gc
import weakref

import pytest
from msgspec.structs import replace

from flockmq_agent.contract import messages
from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.messages import PayloadInvalid, encode
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.kinds import sets
from flockmq_agent.world.kinds.sets import Sets, task_set_of
from flockmq_agent.world.reducer import Outcome, World
from flockmq_agent.world.state import store
from flockmq_broker.mesh import limits
from flockmq_broker.topics import contract, topic_names
from tests.agent.world.floor_messages import layout, scan, thing
from tests.agent.world.world_inputs import (
    SITE,
    WALL_MS,
    S,
    alert,
    at_ns,
    clock,
    count,
    deletion,
    delivered,
    heartbeat,
    inference,
    landmark,
    link,
    measurement,
    model,
    obstacle,
    reading,
    resources,
    status,
    tasks,
    to_task_set,
)


@pytest.fixture
def subject():
    return World(SITE, "j-1")


def test_obstacles_appear_change_and_disappear(subject):
    assert subject.apply(obstacle(version=1), 1) is Outcome.APPLIED
    assert subject.apply(obstacle(version=2, distance_m=2.0), 2) is Outcome.APPLIED
    assert subject.apply(obstacle(version=1), 3) is Outcome.STALE
    assert subject.apply(obstacle("j-2", version=1), 4) is Outcome.APPLIED
    seen = subject.snapshot().obstacles
    assert set(seen) == {("j-1", "o-1"), ("j-2", "o-1")}
    assert seen["j-1", "o-1"].event.distance_m == 2.0
    assert seen["j-1", "o-1"].clock == clock(2)
    assert subject.apply(obstacle(version=3, state="gone"), 5) is Outcome.APPLIED
    assert set(subject.snapshot().obstacles) == {("j-2", "o-1")}
    assert set(seen) == {("j-1", "o-1"), ("j-2", "o-1")}, "a snapshot never changes"


def test_older_event_does_not_restore_a_removed_obstacle(subject):
    subject.apply(obstacle(version=2, state="gone"), 1)
    assert subject.apply(obstacle(version=1), 2) is Outcome.STALE
    assert subject.snapshot().obstacles == {}
    subject.expire_until(at_ns(clock(59_000)))
    assert subject.apply(obstacle(version=1), 3) is Outcome.STALE
    subject.expire_until(at_ns(clock(60_002)))
    assert subject.statistics().obstacles == 0
    assert subject.apply(obstacle(version=1), 4) is Outcome.EXPIRED
    assert subject.snapshot().obstacles == {}


def test_obstacles_expire_in_order(subject):
    subject.apply(obstacle(name="short", ttl_ms=1_000), 1)
    subject.apply(obstacle(name="long", ttl_ms=9_000), 1)
    assert subject.expire_until(at_ns(clock(1_000))) == 0
    assert subject.expire_until(at_ns(clock(1_001))) == 1
    assert set(subject.snapshot().obstacles) == {("j-1", "long")}
    assert subject.expire_until(0) == 0, "time does not run back"
    assert len(subject._routes) == 1, "a camera's ids never come again"


@pytest.mark.parametrize("wrong_ms", [-7_200_000, 7_200_000, -WALL_MS])
def test_expiry_does_not_depend_on_the_observers_clock(wrong_ms):
    subject = World(SITE, "j-1")
    subject.expire_until(100 * S)
    event = obstacle(at=clock(wrong_ms), ttl_ms=9_000)
    assert subject.apply(replace(event, published_ns=99 * S), 100 * S) is Outcome.APPLIED
    assert subject.expire_until(108 * S - 1) == 0
    assert subject.expire_until(108 * S) == 1


def test_obstacle_version_outranks_its_clock(subject):
    subject.apply(obstacle(version=2, at=clock(1)), 1)
    assert subject.apply(obstacle(version=1, at=clock(5), state="gone"), 1) is Outcome.STALE
    assert subject.apply(obstacle(version=3, at=clock(0), state="gone"), 1) is Outcome.APPLIED


def test_shorter_ttl_does_not_shorten_the_expiry():
    long, short = obstacle(version=1, ttl_ms=9_000), obstacle(version=2, ttl_ms=1_000, state="gone")
    for order in ([long, short], [short, long]):
        subject = World(SITE, "j-1")
        subject.apply_batch(order, 1)
        assert subject.expire_until(at_ns(clock(8_000))) == 0
        assert subject.apply(long, 1) is Outcome.STALE
        assert subject.expire_until(at_ns(clock(9_001))) == 1


def test_full_world_evicts_the_obstacle_that_expires_first(subject, monkeypatch):
    monkeypatch.setattr(store, "OBSTACLES_MAX", 2)
    events = [obstacle(name=f"o-{ttl_s}", ttl_ms=ttl_s * 1_000) for ttl_s in (5, 7, 3, 9)]
    for order in (events, events[::-1]):
        subject = World(SITE, "j-1")
        subject.apply_batch(order, 1)
        assert set(subject.snapshot().obstacles) == {("j-1", "o-7"), ("j-1", "o-9")}
    assert subject.statistics().evicted == 2


def test_mesh_evicts_retained_topics_before_the_world():
    assert limits.RETAINED_MERGED_TOPICS_MAX + limits.TOMBSTONES_MIN <= store.RETAINED_REGISTERS_MAX


def test_full_world_evicts_the_topic_with_the_lowest_rank(monkeypatch):
    monkeypatch.setattr(store, "RETAINED_REGISTERS_MAX", 2)
    inputs = [status(), count("j-2", {"1": (1, 0)}, 5), tasks("j-2", OrSet().add("j-2:1", "x"), 6)]
    for order in (inputs, inputs[::-1]):
        subject = World(SITE, "j-1")
        subject.apply_batch(order, 1)
        snapshot = subject.snapshot()
        assert (len(snapshot.status), dict(snapshot.counts)) == (1, {})
        assert snapshot.sets == {"patrol": {"x"}}


def test_models_are_ordered_by_counter_then_clock(subject):
    assert subject.apply(model(2, at=0), 1) is Outcome.APPLIED
    assert subject.apply(model(1, at=9), 1) is Outcome.STALE
    assert subject.apply(model(3, at=-9), 1) is Outcome.APPLIED
    assert subject.snapshot().models["forecast"].counter == 3


def test_deletion_has_the_rank_of_its_header(subject):
    subject.apply(model(3), 1)
    assert subject.apply(deletion(model(2), at=9), 1) is Outcome.STALE
    assert subject.apply(deletion(model(3), at=9), 1) is Outcome.APPLIED
    assert subject.snapshot().models == {}
    assert subject.apply(model(3, at=5), 1) is Outcome.STALE
    assert subject.digest(0) == World(SITE, "j-2").digest(0)
    assert subject.apply(model(4, at=5), 1) is Outcome.APPLIED


def test_status_is_ordered_by_incarnation_then_refutation(subject):
    subject.apply(status(incarnation=2, at=0), 1)
    assert subject.apply(status(state="lost", incarnation=1, at=9, by="j-3"), 1) is Outcome.STALE
    assert subject.apply(status(state="lost", incarnation=2, at=9, by="j-3"), 1) is Outcome.APPLIED
    assert subject.snapshot().status["j-2"].state == "lost"
    assert subject.apply(status(incarnation=2, refutation=1, at=1), 1) is Outcome.APPLIED
    assert subject.snapshot().status["j-2"].state == "up"


def test_counts_are_joined_over_devices_and_incarnations(subject):
    subject.apply(count("j-1", {"1": (5, 1), "2": (1, 0)}), 1)
    subject.apply(count("j-2", {"1": (10, 0)}), 1)
    assert subject.snapshot().counts == {"passed": 15}
    subject.apply(count("j-2", {"1": (10, 0), "2": (0, 2)}, at=1), 1)
    assert subject.snapshot().counts == {"passed": 13}
    subject.apply(deletion(count("j-1", {}), at=2), 1)
    assert subject.snapshot().counts == {"passed": 8}
    subject.apply(deletion(count("j-2", {}), at=2), 1)
    assert subject.snapshot().counts == {}
    assert subject.counter("passed") == PnCounter()


def test_task_sets_are_joined_over_devices(subject):
    mine = OrSet().add("j-1:1", "sweep").add("j-1:1", "watch")
    subject.apply(tasks("j-1", mine), 1)
    assert subject.snapshot().sets == {"patrol": {"sweep", "watch"}}
    theirs = subject.store.merges["task"].joined("patrol").remove("sweep").add("j-2:1", "charge")
    subject.apply(tasks("j-2", theirs), 1)
    assert subject.snapshot().sets == {"patrol": {"watch", "charge"}}
    subject.apply(deletion(tasks("j-2", theirs), at=1), 1)
    assert subject.snapshot().sets == {"patrol": {"sweep", "watch"}}
    assert task_set_of(to_task_set(theirs)) == theirs
    assert subject.store.merges["task"].joined("other") == OrSet()


def test_task_set_can_change_whatever_the_number_of_restarts(subject):
    starts = {f"j-1:{number}": 3 for number in range(1, REPLICAS_MAX)}
    first = OrSet({"sweep": frozenset([("j-1:1", 3)])}, starts | {"j-2:1": 5})
    subject.apply(tasks("j-2", first), 1)  # it does not notice yet that the task is removed
    for incarnation in (REPLICAS_MAX, REPLICAS_MAX + 1):
        own = f"j-1:{incarnation}"
        changed = subject.store.merges["task"].joined("patrol").remove("sweep").add(own, "watch")
        subject.apply(tasks("j-1", changed, at=incarnation), 1)
        assert subject.snapshot().sets == {"patrol": {"watch"}}
    assert len(changed.context) == REPLICAS_MAX
    assert changed.context.keys() >= {"j-1:1", "j-2:1", own}


def test_writer_of_a_too_large_task_set_gets_an_error():
    value = OrSet()
    for number in range(513):
        value = value.add("j-1:1", f"task {number}")
    with pytest.raises(PayloadInvalid):
        encode(to_task_set(value))


def test_newest_reading_wins(subject):
    subject.apply(reading(at=5, tick_s=5.0), 7)
    assert subject.apply(reading(at=4, tick_s=4.0), 8) is Outcome.STALE
    heard = subject.snapshot().all_readings["j-2", "camera"]
    assert (heard.message["tick_s"], heard.heard_ns, heard.clock) == (5.0, 7, clock(5))


def test_readings_with_own_fields_are_kept(subject):
    subject.apply(measurement(name="pose", x_m=1.5), 7)
    subject.apply(measurement(name="battery", charge_percent=80), 8)
    seen = subject.snapshot()
    assert seen.all_readings["j-2", "battery"].message == {"charge_percent": 80}
    pose = seen.all_readings["j-2", "pose"]
    assert (pose.message, pose.heard_ns, pose.clock) == ({"x_m": 1.5}, 7, clock(0))
    with pytest.raises(TypeError):
        pose.message["x_m"] = 2.0


def test_newest_reading_is_shown_at_any_age_and_a_result_only_within_its_lifetime(subject):
    of_pump = measurement("pump", "air", ppm=2)
    for message in (measurement("pump", "air", ppm=1), replace(of_pump, clock=of_pump.clock + 1)):
        subject.apply(message, 0)
    result, beat = inference("pump"), heartbeat("pump")
    subject.apply_batch([result, beat], 0)
    assert list(subject.newest(of_pump.topic, 10**15)) == [(of_pump.topic, of_pump.payload, 0)]
    assert subject.newest_clock(of_pump.topic) == of_pump.clock + 1
    assert list(subject.newest(result.topic, 10**9 - 1)) == [(result.topic, result.payload, 0)]
    assert not list(subject.newest(result.topic, 10**9))
    for other in (beat.topic, "flock/v1/+/sensor/#", "local/x"):
        assert not list(subject.newest(other, 0))
    subject.revocation.hide_device("pump")
    assert not list(subject.newest(of_pump.topic, 0))


def test_newest_reading_under_a_name_replaces_one_of_another_kind(subject):
    subject.apply(measurement(name="camera", ppm=1), 7)
    subject.apply(reading(at=1), 8)
    seen = subject.snapshot()
    assert "ppm" not in seen.all_readings["j-2", "camera"].message
    subject.apply(measurement(name="camera", at=2, ppm=2), 9)
    seen = subject.snapshot()
    assert seen.all_readings["j-2", "camera"].message == {"ppm": 2}


def test_forgotten_reading_leaves_its_view(subject, monkeypatch):
    monkeypatch.setattr(subject.store.best_effort, "entries_max", 1)
    subject.apply(measurement(name="pose", x_m=1.5), 7)
    subject.apply(measurement(name="battery", at=1, charge_percent=80), 8)
    assert list(subject.snapshot().all_readings) == [("j-2", "battery")]


def test_full_world_forgets_the_oldest_reading_whatever_its_devices_incarnation(
    subject, monkeypatch
):
    monkeypatch.setattr(subject.store.best_effort, "entries_max", 1)
    subject.apply(replace(measurement(name="pose", x_m=1.5), incarnation=900), 7)
    subject.apply(measurement(name="battery", at=1, charge_percent=80), 8)
    assert list(subject.snapshot().all_readings) == [("j-2", "battery")]


def test_every_topic_class_has_its_view(subject):
    inference = messages.Inference(
        name="forecast",
        version="1",
        tick_s=1.0,
        horizon_s=30.0,
        forecast=(1.0,),
        latency_ms=1.0,
        state_age_ms=2.0,
        at_ms=WALL_MS,
    )
    resources = messages.Resources(
        cpu_percent=1.0, rss_mb=2.0, loop_lag_ms=0.0, temperature_c=50.0, at_ms=WALL_MS
    )
    has = messages.ModelStatus(
        name="forecast",
        version="1",
        manifest=64 * "b",
        sha256=64 * "a",
        state="active",
        reason="",
        running="1",
        refused={},
        at_ms=WALL_MS,
    )
    name = {"site": SITE, "device": "j-2", "name": "forecast"}
    device = {"site": SITE, "device": "j-2"}
    inputs = [
        delivered("j-2", clock(), topic_names.inference_topic(**name), inference),
        delivered("j-2", clock(), topic_names.resources_topic(**device), resources),
        delivered("j-2", clock(), topic_names.model_status_topic(**name), has),
        link(state="up"),
    ]
    assert subject.apply_batch(inputs, 3) == 4 * [Outcome.APPLIED]
    snapshot = subject.snapshot()
    assert snapshot.inferences["j-2", "forecast"].message == inference
    assert snapshot.resources["j-2"].message == resources
    assert snapshot.model_status["j-2", "forecast"] == has
    assert snapshot.links["j-3", "j-2"].message.state == "up"
    subject.apply(deletion(link(), at=1), 4)
    assert subject.snapshot().links == {}


def test_heartbeats_update_liveness(subject):
    subject.apply(heartbeat(), 1 * S)
    subject.apply(heartbeat("j-1"), 1 * S)  # one's own says nothing
    snapshot = subject.snapshot()
    assert snapshot.alive(2 * S) == subject.liveness.alive(2 * S) == ("j-2",)
    assert snapshot.alive(20 * S) == ()
    assert subject.apply(heartbeat(), 9 * S) is Outcome.STALE
    assert subject.snapshot().peers["j-2"].heard_ns == 1 * S
    late = replace(heartbeat(sequence=2), rebuild=True)
    assert subject.apply(late, 9 * S) is Outcome.APPLIED
    assert subject.snapshot().peers["j-2"].heard_ns == 1 * S


def test_status_down_and_broken_link_update_liveness(subject):
    subject.apply(heartbeat("j-2"), 1 * S)
    subject.apply(heartbeat("j-3"), 1 * S)
    subject.apply(status("j-3", state="down", at=1), 1 * S)
    assert subject.snapshot().alive(5 * S) == ("j-2",)
    subject.apply(link(device="j-4", neighbour="j-2"), 1 * S)
    assert subject.snapshot().alive(5 * S) == ()
    subject.liveness.loop_lag(S)
    subject.liveness.loop_lag(S)
    assert subject.snapshot().alive(5 * S) == ("j-2",)


@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        (obstacle().topic, b"nonsense", "obstacle: JSON is malformed"),
        (obstacle().topic, b"", "obstacle: Input data was truncated"),
        (heartbeat().topic, b'{"at_ms": "now"}', "heartbeat: "),
        (status().topic, b"\xff", "status: not UTF-8"),
        (
            topic_names.model_topic(site=SITE, name="other"),
            model(1).payload,
            "but other in its topic",
        ),
        (
            model(1).topic,
            model(1).payload.replace(b'"site":"town"', b'"site":"city"'),
            "site is city in the payload, but town in its topic",
        ),
        (count("j-1", {}).topic, b'{"replicas": {"1": [NaN, 1]}}', "count: "),
    ],
)
def test_invalid_payload_is_counted_and_the_next_applied(subject, topic, payload, reason):
    name = contract.classify(topic).name
    valid = {"obstacle": obstacle, "heartbeat": heartbeat, "status": status}.get(name)
    bad = delivered("j-9", clock(-1), topic, payload)
    before = subject.digest(0)
    assert subject.apply(bad, 5) is Outcome.INVALID
    assert subject.digest(0) == before
    assert subject.snapshot().newest_ns is None
    statistics = subject.statistics()
    assert statistics.outcomes[name] == {Outcome.INVALID: 1}
    assert statistics.last_invalid[name][:2] == (topic, "j-9")
    assert reason in statistics.last_invalid[name].reason
    if valid is not None:
        assert subject.apply(valid(), 6) is Outcome.APPLIED
        assert subject.statistics().outcomes[name] == {Outcome.INVALID: 1, Outcome.APPLIED: 1}


def test_invalid_retained_payload_keeps_the_previous_value(subject):
    subject.apply(model(1), 1)
    assert subject.apply(replace(model(2), payload=b"{}"), 2) is Outcome.INVALID
    assert subject.snapshot().models["forecast"].counter == 1
    assert subject.apply(model(3), 3) is Outcome.APPLIED


@pytest.mark.parametrize(
    "topic",
    [
        "home/kitchen",
        "local/x",
        "flock/v1/elsewhere/heartbeat/j-2",
        topic_names.call_topic(site=SITE, to="j-1", service="pull", sender="j-2", call="1"),
        "mesh/v1/j-1/j-2",
    ],
)
def test_messages_for_other_worlds_are_ignored(subject, topic):
    assert subject.apply(delivered("j-2", clock(), topic, b"x"), 1) is Outcome.IGNORED
    assert subject.statistics().outcomes == {contract.classify(topic).name: {Outcome.IGNORED: 1}}


def test_snapshot_knows_its_age(subject):
    assert subject.snapshot().age_ns(5) is None
    subject.apply(obstacle(), 10)
    subject.apply(obstacle(), 20)  # stale: no news
    subject.apply(replace(obstacle(version=2), rebuild=True), 30)  # memory: no news
    assert subject.snapshot().age_ns(50) == 40


def test_snapshot_is_immutable(subject):
    subject.apply(obstacle(), 1)
    snapshot = subject.snapshot()
    with pytest.raises(AttributeError):
        snapshot.site = "x"
    with pytest.raises(TypeError):
        snapshot.obstacles["j-1", "o-1"] = None
    subject.apply(reading(), 2)
    later = subject.snapshot()
    assert later.all_readings != snapshot.all_readings
    assert later.obstacles is snapshot.obstacles, "what did not change is shared, and costs nothing"


def test_digest_covers_only_what_must_agree():
    one, other = World(SITE, "j-1"), World(SITE, "j-2")
    must = [obstacle(), status(), model(1), count("j-1", {"1": (1, 0)})]
    must.append(tasks("j-1", OrSet().add("j-1:1", "x")))
    for message in must:
        one.apply(message, 1)
        assert one.digest(clock()) != other.digest(clock()), message.topic
        other.apply(message, 2)
        assert one.digest(clock()) == other.digest(clock())
    one.apply_batch([heartbeat(), reading(), link()], 9)
    one.apply(obstacle(name="o-2", state="gone"), 9)
    assert one.digest(clock()) == other.digest(clock())
    one.apply(obstacle(name="o-3", ttl_ms=5), 9)
    assert one.digest(clock(5)) != other.digest(clock(5))
    assert one.digest(clock(6)) == other.digest(clock(6))
    assert len(one.digest(0)) == 32


def test_alerts_are_kept_until_they_are_deleted(subject):
    subject.apply(alert("pump", "air", 12_000), 7)
    heard = subject.snapshot().alerts["gas", "pump", "air"]
    assert (heard.message.state, heard.message.value, heard.heard_ns) == ("on", 12_000, 7)
    wrong = replace(alert("pump", "air", 1, at=5), topic=alert("door", "air", 1).topic)
    assert subject.apply(wrong, 8) is Outcome.INVALID
    subject.apply(deletion(alert("pump", "air", 1), at=9), 9)
    assert not subject.snapshot().alerts


def test_result_of_a_model_is_its_newest_one(subject):
    assert subject.result("j-2", "forecaster") is None
    subject.apply_batch([inference(at=2), inference(at=1), inference("j-3", at=3)], S)
    assert subject.result("j-2", "forecaster").clock == clock(2)


def test_deletion_of_a_reading_reaches_another_site():
    world, topic = World("home", "office"), "flock/v1/north/sensor/cellar/door"
    world.remote_readings.apply(topic, b'{"open": true}', 1)
    assert world.reading("north/cellar", "door")
    world.remote_readings.apply(topic, b"", 2)
    assert not world.snapshot().all_readings


def test_digest_depends_on_each_topic_and_payload():
    def digest(*messages):
        world = World(SITE, "j-1")
        world.apply_batch(messages, 1)
        return world.digest(0)

    one, other = {"1": (1, 0)}, {"1": (2, 0)}
    assert len({digest(count("a", one)), digest(count("b", one)), digest(count("a", other))}) == 3
    assert digest(count("a", one)) == "6f02bbe89dc66df44e2a76e9db7220d3", "all releases must agree"


def test_tombstone_has_its_clock_until_it_is_forgotten_for_a_lower_rank(subject):
    topic = model(1).topic
    for _ in range(2):
        subject.store.remove_tombstone(topic)
        assert subject.deleted_clock(topic) is None
        subject.apply(model(3), 1)
    assert subject.statistics().outcomes["model"] == {Outcome.APPLIED: 1, Outcome.STALE: 1}
    subject.apply(deletion(model(3), at=9), 1)
    assert subject.deleted_clock(topic) == clock(9)
    subject.store.remove_tombstone(topic)
    assert (subject.deleted_clock(topic), subject.apply(model(1), 1)) == (None, Outcome.APPLIED)


def test_single_values_are_those_of_the_snapshot(subject):
    counted, event, used = count("j-2", {"1": (7, 0)}), obstacle(), resources()
    assert (subject.resources("j-2"), subject.newest_clock(used.topic)) == (None, 0)
    assert subject.view_item(counted.topic) == ("passed", None)
    subject.apply_batch([counted, event, used], 1)
    items = [subject.view_item(each.topic) for each in (counted, event)]
    assert items == [("passed", 7), *subject.snapshot().obstacles.items()]
    assert subject.resources("j-2") == subject.snapshot().resources["j-2"].message
    assert subject.statistics().evicted == 0


def test_tracked_obstacle_is_shown_at_the_place_of_its_newest_scan(subject):
    event = messages.Obstacle(
        "person", "present", "", 0, 1, WALL_MS, 60_000, x_m=1, y_m=0, frame="hall", tracked=True
    )
    subject.apply(delivered("j-1", clock(), obstacle().topic, event), 1)

    def move(x_m):
        subject.apply(scan(replace(thing(1, x_m, 0), obstacle="o-1"), device="j-1"), 1)

    move(2)
    move(3)
    assert subject.view_item(obstacle().topic)[1].event.x_m == 3
    move(4)
    assert subject.snapshot().obstacles["j-1", "o-1"].event.x_m == 4


def test_result_is_passed_on_for_a_second_after_its_arrival(subject):
    subject.apply(result := inference(), 5 * S)
    assert [len([*subject.newest(result.topic, at_ns)]) for at_ns in (6 * S - 1, 6 * S)] == [1, 0]


def test_events_are_passed_on_until_they_expire_and_include_removals(subject):
    short, gone = obstacle(ttl_ms=1_000), obstacle(name="o-2", state="gone", ttl_ms=9_000)
    subject.apply_batch([short, gone], 1)
    assert subject.obstacle_event(gone.topic)[1] == gone.published_ns + 9 * S
    assert list(subject.obstacle_events(5 * S)) == [(gone.topic, gone.payload)]
    assert subject.obstacle_event(short.topic) is None


def test_withheld_label_is_restored_only_in_the_own_result_that_it_belongs_to(subject):
    for at, (at_ms, expected) in enumerate([(WALL_MS, "cat"), (WALL_MS - 1, "")]):
        subject.store.handlers.withheld_labels["forecaster"] = at_ms, "cat"
        subject.apply_batch([inference("j-1", at), inference("j-2", at)], 1)
        labels = [subject.result(each, "forecaster").message.label for each in ("j-1", "j-2")]
        assert labels == [expected, ""]


def test_link_that_is_up_does_not_shorten_the_timeout(subject):
    subject.apply_batch([heartbeat("j-2"), link(neighbour="j-2", state="up")], S)
    assert subject.snapshot().alive(5 * S) == ("j-2",)


def test_track_report_is_ordered_like_a_reading_and_expires_like_an_obstacle(subject):
    older, newer = scan(thing(1, 0, 0)), replace(scan(thing(2, 5, 5)), published_ns=9 * S)
    assert subject.apply_batch([newer, older], 9 * S) == [Outcome.APPLIED, Outcome.STALE]
    subject.expire_until(10 * S - 1)
    assert subject.apply(newer, 10 * S) is Outcome.STALE
    assert (len(subject.floor("hall").objects), subject.next_floor_expiry_ns) == (1, 10 * S)
    subject.expire_until(10 * S)
    assert (subject.apply(newer, 10 * S), subject.floor("hall").objects) == (Outcome.EXPIRED, {})
    assert subject.apply(older, 11 * S) is Outcome.APPLIED, "the newer one is forgotten"
    restarted = replace(older, incarnation=2, clock=clock(-5))
    assert subject.apply(restarted, 11 * S) is Outcome.APPLIED


def test_evicted_track_report_leaves_the_floor(monkeypatch):
    monkeypatch.setattr(store, "TRACK_REPORTS_MAX", 1)
    subject = World(SITE, "j-1")
    subject.apply_batch([scan(device="long", ttl_ms=2_000), scan(device="short")], S)
    subject.apply(scan(device="other"), S)
    assert [each.device for each in subject.floor("hall").observers] == ["long"]
    assert subject.statistics().evicted == 2


def test_deleted_landmark_and_layout_leave_the_floor(subject):
    own = OwnPose("hall", S, (1, 0, 0))
    subject.floor_state.set_own_pose(own)
    kept = [landmark(), layout()]
    assert subject.apply_batch([*kept, landmark("pallet")], S)[-1] is Outcome.INVALID
    floor = subject.floor("hall")
    assert (list(floor.landmarks), list(floor.zones), subject.floor_state.own_pose) == (
        ["7-k3x9"],
        ["press"],
        own,
    )
    subject.apply_batch([deletion(each, at=10**9) for each in kept], S)
    assert not subject.floor("hall").landmarks and not subject.floor("hall").zones


def extending(value, at):
    """Return the message of a replica that claims to include all earlier ones of its device."""
    return delivered("j-2", clock(at), tasks("j-2", value).topic, sets.to_task_set(value))


OLD, NEW = OrSet().add("j-2:1", "old"), OrSet().add("j-2:2", "new")


@pytest.mark.parametrize(
    ("newest", "displaced"),
    [
        (extending(NEW, 2), {"patrol": OLD}),
        (extending(OLD.join(NEW), 2), {}),
        (tasks("j-2", NEW, 2), {}),
        (deletion(tasks("j-2", NEW), at=2), {}),
    ],
    ids=["lost disk", "usual", "raw replica", "deletion"],
)
def test_replica_is_displaced_only_by_one_that_wrongly_claims_to_include_it(newest, displaced):
    for order in ([extending(OLD, 1), newest], [newest, extending(OLD, 1)]):
        subject = World(SITE, "j-1")
        subject.apply_batch(order, 1)
        assert subject.merge_of(Sets).displaced == displaced


def test_displaced_replicas_are_joined_until_their_set_is_deleted(subject):
    third = OrSet().add("j-2:3", "third")
    subject.apply_batch([extending(each, at) for at, each in enumerate([OLD, NEW, third])], 1)
    assert subject.merge_of(Sets).displaced["patrol"].value == {"old", "new"}
    subject.apply(deletion(tasks("j-2", NEW), at=9), 1)
    assert not subject.merge_of(Sets).displaced


def test_context_of_a_set_is_pruned_no_further_than_needed(monkeypatch):
    monkeypatch.setattr(sets, "REPLICAS_MAX", 4)
    for names, expected in (
        ("a:9 a:10 b:1", "a:9 a:10 b:1"),
        ("a:9 a:10 a:11 b:1", "a:10 a:11 b:1"),
    ):
        pruned = sets.prune_context(OrSet({}, dict.fromkeys(names.split(), 1)), ())
        assert list(pruned.context) == expected.split()


def test_topics_outside_the_contract_share_one_route_for_each_class():
    subject = World(SITE, "a")
    for key in range(10):
        for topic in f"flock/v1/{SITE}/table/cells/{key}", f"local/flockmq/table/cells/{key}/put":
            assert subject.apply(delivered("a", clock(key), topic, b"{}"), 0) is Outcome.IGNORED
    assert len(set(map(id, subject._routes.values()))) == 2


def test_unused_world_is_freed():
    world = World(SITE, "j-1")
    world.apply(obstacle(version=1), 1)
    reference = weakref.ref(world)
    del world
    gc.collect()
    assert reference() is None
