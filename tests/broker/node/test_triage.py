"""What somebody waits for goes ahead of the flush, and the rest waits for the tick."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.clocks.ticks import TICK_NS
from flockmq_broker.mesh.limits import FLOODED_DEVICES_MAX
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.node.tick import BUSY_TURNS, DEFERRED_MAX
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.datagrams.keys import SECRET_BYTES, make_channel
from sim.device import NEVER_NS
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

REPORT = "flock/v1/home/tracks/a/camera"
SCAN = b'{"frame":"map","ttl_ms":2500,"period_ms":100}'
UNREAD = "flock/v1/home/sensor/a/unread"
OBSTACLE = "flock/v1/home/obstacle/a/person"
TRACKED = b'{"ttl_ms":2000,"tracked":true}'
UNTRACKED = b'{"ttl_ms":2000}'
KINDS = {
    OBSTACLE: TRACKED,
    "flock/v1/home/sensor/a/door": b"1",
    "flock/v1/home/count/a/obstacles": b"{}",
}
"""One message of each kind that may wait."""


@pytest.fixture
async def row(tmp_path):
    """Three nodes in a row. `steps` has the middle one's deliveries, the callbacks that these wake, and its commits."""
    async with chain(tmp_path) as (a, b, c):
        await asyncio.sleep(3.3)
        steps, commit = [], b._commits.commit

        def on_messages(batch):
            steps.extend(each.topic for each in batch)
            asyncio.get_running_loop().call_soon(steps.append, "woken")

        b.subscribe(on_messages, takes_samples=True)
        b._commits.commit = lambda *what, **how: steps.append("commit") or commit(*what, **how)
        yield SimpleNamespace(a=a, b=b, c=c, steps=steps)


@pytest.fixture
async def busy(row):
    """The row just after a tick, before which all three nodes were busy."""
    await asyncio.sleep(row.b.seconds_to_tick(0.2))
    for _ in range(2 * BUSY_TURNS):
        await relay(row, UNREAD, b"0")
    await asyncio.sleep((-time.monotonic_ns() % TICK_NS) / 1e9 + 0.001)
    row.steps.clear()
    return row


async def relay(row, topic=REPORT, payload=SCAN, **options):
    """Publish at one end, and let far less than a tick pass."""
    row.a.publish_nowait(topic, payload, **options)
    await asyncio.sleep(0.005)


async def test_reader_and_the_task_that_it_wakes_run_before_the_commit(row):
    row.b.demand.add_reader(UNREAD.__eq__)
    await relay(row, UNREAD)
    await until(lambda: "commit" in row.steps, "the commit")
    assert row.steps[:3] == [UNREAD, "woken", "commit"]


async def test_own_report_is_delivered_before_the_commit_too(row):
    row.b.publish_nowait(own := REPORT.replace("/a/", "/b/"), SCAN)
    row.b.send_now()
    await until(lambda: "commit" in row.steps, "the commit")
    assert row.steps[:3] == [own, "woken", "commit"]


async def test_idle_node_needs_no_tick(row):
    await relay(row, UNREAD)
    assert row.steps[:2] == ["commit", UNREAD]
    assert not row.b._turn.tick.due_ns


@pytest.mark.slow_cases
@pytest.mark.parametrize("topic", KINDS)
async def test_busy_relay_forwards_at_once_and_commits_at_the_tick(busy, topic):
    arrived = []
    busy.c.subscribe(arrived.extend, prefixes=(topic,))
    await relay(busy, topic, KINDS[topic])
    await relay(busy, topic, KINDS[topic])
    assert (len(arrived), busy.steps) == (2, [])
    await asyncio.sleep(TICK_NS / 1e9)
    assert busy.steps[:3] == ["commit", topic, topic]


async def test_relayed_heartbeats_share_a_frame_at_the_tick(busy):
    arrived = []
    busy.c.subscribe(lambda _: arrived.append(time.monotonic_ns()), prefixes=("flock/v1/home/h",))
    await relay(busy, UNREAD)  # an idle link holds nothing
    for device in ("a", "z"):
        await relay(busy, f"flock/v1/home/heartbeat/{device}", b"{}")
    assert not arrived
    await asyncio.sleep(TICK_NS / 1e9)
    assert arrived == [arrived[0]] * 2


@pytest.mark.parametrize(
    ("topic", "payload"),
    [("order", b"1"), ("flock/v1/home/landmark/pallet", b"{}")],
)
async def test_other_messages_never_wait_and_follow_their_commit(busy, topic, payload):
    await relay(busy, UNREAD)
    await relay(busy, topic, payload, qos=1)
    assert busy.steps[:3] == [UNREAD, "commit", topic]


@pytest.mark.parametrize("is_update", [False, True])
async def test_untracked_obstacle_wakes_a_model_before_the_commit(busy, is_update):
    busy.b.subscribe(wake_in(busy.steps), waits_for_disk=False, takes_samples=True)
    busy.a.settings.set_fleet_size(FLOODED_DEVICES_MAX + 1)
    busy.a.effects.publish(OBSTACLE, UNTRACKED, retained=False, is_update=is_update)
    await asyncio.sleep(0.005)
    assert busy.steps[:3] == ["model", "commit", OBSTACLE]


@pytest.mark.parametrize("qos", [0, 1])
async def test_own_agents_obstacle_wakes_a_model_before_the_commit(row, qos):
    row.b.operations.agent = report_with(row.b)
    row.b.subscribe(
        wake_in(row.steps), prefixes=("flock/",), waits_for_disk=False, takes_samples=True
    )
    row.b.ingress.client_publish("local/flockmq/obstacle/person/report", b"{}", qos, retained=False)
    await asyncio.sleep(0.005)
    assert row.steps[:2] == ["model", "commit"]


def note_sends(row):
    send_frames = row.b.links.send_frames
    row.b.links.send_frames = lambda now_ns: send_frames(now_ns) and not row.steps.append("send")


async def test_neighbours_obstacle_starts_the_model_before_it_is_relayed(row):
    row.b.subscribe(wake_in(row.steps), waits_for_disk=False, takes_samples=True)
    note_sends(row)
    row.a.effects.publish(OBSTACLE, UNTRACKED, retained=False)
    await asyncio.sleep(0.005)
    assert row.steps[:3] == ["model", "send", "commit"]


@pytest.mark.parametrize("is_read", [False, True])
async def test_own_pose_starts_the_model_that_reads_it_before_it_is_sent(row, is_read):
    pose = "flock/v1/home/sensor/b/pose"
    row.b.demand.add_reader(lambda _: is_read)
    note_sends(row)
    row.b.ingress.client_publish(pose, b"{}", 0, retained=False)
    await asyncio.sleep(0.005)
    assert row.steps[:3] == ([pose, "woken", "send"] if is_read else ["send", pose, "woken"])


async def test_report_that_a_pose_causes_is_sent_after_the_model_has_started(row):
    pose, report = "flock/v1/home/sensor/b/pose", "flock/v1/home/tracks/b/pose"

    def on_pose(_):
        row.b.publish_nowait(report, SCAN)
        asyncio.get_running_loop().call_soon(row.steps.append, "model")

    row.b.subscribe(on_pose, prefixes=(pose,))
    note_sends(row)
    row.b.ingress.client_publish(pose, b"{}", 0, retained=False)
    await asyncio.sleep(0.005)
    steps = [each for each in row.steps if each in {"model", "send", report}]
    assert steps == ["model", "send", report]


@pytest.mark.parametrize(("devices", "sends"), [(3, 1), (FLOODED_DEVICES_MAX + 1, 0)])
async def test_small_fleet_sends_the_first_report_of_a_burst_before_the_next_is_read(
    row, devices, sends
):
    row.b.settings.set_fleet_size(devices)
    row.b.operations.agent = report_with(row.b)
    note_sends(row)
    for _ in range(3):
        row.b.ingress.client_publish(
            "local/flockmq/obstacle/person/report", b"{}", 0, retained=False
        )
        assert row.steps == ["send"] * sends
    await asyncio.sleep(0.005)
    assert row.steps.count("send") == sends + 1


@pytest.mark.parametrize("qos", [0, 1])
async def test_busy_node_stores_a_report_at_the_tick_unless_it_is_acknowledged(tmp_path, qos):
    async with chain(tmp_path) as (node, *_):
        await asyncio.sleep(3.3)
        await asyncio.sleep(node.seconds_to_tick(0.2) + 0.001)
        node.operations.agent = report_with(node)
        for each in [0] * BUSY_TURNS + [qos]:
            node.ingress.client_publish(
                "local/flockmq/obstacle/person/report", b"{}", each, retained=False
            )
            await asyncio.sleep(0.005)
        assert node._turn.owes_commit() == (not qos)
        await asyncio.sleep(TICK_NS / 1e9)
        assert not node._turn.owes_commit()


def report_with(node):
    def apply(*_):
        topic = OBSTACLE.replace("/a/", f"/{node.device}/")
        node.effects.publish(topic, UNTRACKED, retained=False)

    return apply


def wake_in(steps):
    return lambda _: asyncio.get_running_loop().call_soon(steps.append, "model")


@pytest.mark.parametrize("properties", [b"", with_expiry(2)], ids=["lasting", "expiring"])
async def test_users_message_at_qos_0_is_not_a_latest_value_and_ends_the_turn(busy, properties):
    await relay(busy, OBSTACLE, TRACKED)
    assert not busy.steps
    await relay(busy, "order", b"1", qos=0, properties=properties)
    assert {"order", "commit", OBSTACLE} <= set(busy.steps)


async def test_event_with_a_reader_reaches_the_world_after_deferred_events_of_its_stream(busy):
    busy.b.subscribe(
        lambda batch: busy.steps.append(batch[0].topic[-1]),
        waits_for_disk=False,
        takes_samples=True,
    )
    busy.b.demand.add_reader(f"{OBSTACLE}-2".__eq__)
    for number in (1, 2):
        await relay(busy, f"{OBSTACLE}-{number}", TRACKED)
    assert busy.steps[:5] == ["1", "2", "commit", f"{OBSTACLE}-1", f"{OBSTACLE}-2"]


async def test_report_overtakes_deferred_events_but_no_value_of_its_origin(busy):
    await relay(busy, OBSTACLE, TRACKED)
    await relay(busy, UNREAD, b"1")
    busy.c.publish_nowait(UNREAD.replace("/a/", "/c/"), b"1")
    await relay(busy)
    assert busy.steps == [UNREAD, REPORT, "woken", "woken"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("devices", [3, FLOODED_DEVICES_MAX + 1])
@pytest.mark.parametrize("is_read", [False, True])
async def test_report_never_waits_for_the_commit_of_its_scans_events(busy, devices, is_read):
    busy.a.settings.set_fleet_size(devices)
    busy.b.demand.add_reader(lambda _: is_read)
    busy.a.publish_nowait(OBSTACLE, TRACKED)
    await relay(busy)
    assert busy.steps == [REPORT, "woken", *["commit", OBSTACLE, "woken"] * is_read]


@pytest.mark.slow
async def test_lost_datagram_ends_the_mute_before_the_tick(row):
    secret = bytes(range(SECRET_BYTES))
    row.a.datagrams.sender.add(make_channel("b", secret, is_origin=True), time.monotonic_ns())
    row.b.datagrams.receiver.add(make_channel("a", secret, is_origin=False))
    row.b.interests.add("a", REPORT, NEVER_NS)
    row.a.demand.sample(REPORT, 2_000)
    row.a.datagrams.send_with((air := []).append)

    async def scan(*, is_lost=False):
        for interest in row.b.datagrams.receiver.due_interests(time.monotonic_ns()):
            row.a.datagrams.sender.receive(interest.data, None, time.monotonic_ns())
        await relay(row)
        if not is_lost:
            row.b.datagrams.receiver.receive("a", air[-1].data, None, time.monotonic_ns())
            row.b.datagrams.deliver()
        await asyncio.sleep(0.005)

    mutes = row.a._mesh._state.peers["b"].mutes
    for _ in range(500):
        await scan()
    await asyncio.sleep((-time.monotonic_ns() % TICK_NS) / 1e9 + 0.001)
    await scan(is_lost=True)
    assert mutes.keys
    await scan()
    assert not mutes.keys


@pytest.mark.slow
async def test_tick_comes_early_when_too_much_is_deferred(busy):
    for number in range(DEFERRED_MAX - 1):
        busy.a.publish_nowait(f"{UNREAD}-{number}", b"1")
    await relay(busy, "local/nothing", b"1")
    assert not busy.steps
    await relay(busy, UNREAD, b"1")
    assert len([each for each in busy.steps if each.startswith(UNREAD)]) == DEFERRED_MAX


@pytest.mark.slow
async def test_busy_node_acknowledges_only_after_the_commit(busy):
    await busy.b.publish(OBSTACLE.replace("/a/", "/b/"), TRACKED)
    assert busy.steps[0] == "commit"


async def test_deferred_event_is_delivered_when_the_node_stops(busy):
    await relay(busy, OBSTACLE, TRACKED)
    busy.b._turn.finish()
    assert busy.steps == ["commit", OBSTACLE]


@pytest.mark.slow
@pytest.mark.parametrize(("devices", "is_prompt"), [(3, True), (FLOODED_DEVICES_MAX + 1, False)])
async def test_small_fleet_gets_tracked_events_around_a_silent_link_at_once(
    row, devices, is_prompt
):
    row.a.dial(Neighbour("c", "127.0.0.1", row.c.port))
    for _ in range(300):  # a tree forms, in which b or c depends on one link
        await relay(row)
    row.a.settings.set_fleet_size(devices)
    waits_ns, arrived = [], asyncio.Queue()
    row.c.subscribe(lambda _: arrived.put_nowait(time.monotonic_ns()), prefixes=(OBSTACLE,))
    for neighbour in ("a", "b"):
        row.c.fault_switch.silenced.add(neighbour)
        published_ns = time.monotonic_ns()
        row.a.publish_nowait(OBSTACLE, TRACKED)
        waits_ns.append(await arrived.get() - published_ns)
        row.c.fault_switch.silenced.clear()
    assert (max(waits_ns) < TICK_NS / 10) is is_prompt, waits_ns


@pytest.mark.slow
async def test_report_does_not_cause_a_qos_2_message_to_be_sent_before_its_commit(row):
    send_frames = row.b.links.send_frames
    row.b.links.send_frames = lambda now_ns: row.steps.append("send") or send_frames(now_ns)
    row.b.publish_nowait("order", b"1", qos=2)
    row.b.publish_nowait(REPORT.replace("/a/", "/b/"), SCAN)
    row.b.send_now()
    assert row.steps[:2] == ["commit", "send"]


@pytest.mark.slow
async def test_alternating_sensors_cannot_postpone_an_awaited_commit(row):
    async def scan(sensor):
        for _ in range(10):
            row.b.publish_nowait("order", b"1", qos=1)
            row.b.publish_nowait(f"flock/v1/home/tracks/b/{sensor}", SCAN)
            row.b.send_now()
            await asyncio.sleep(0)

    await asyncio.gather(scan("front"), scan("rear"))
    assert row.steps.count("commit") >= 5


async def test_pausing_device_delivers_at_once_and_still_batches_its_commits(row):
    Listener(row.b)
    row.b._schedule.pauses = True
    for _ in range(3):
        row.b.publish_nowait(own := REPORT.replace("/a/", "/b/"), SCAN)
        row.b.send_now()
        await asyncio.sleep(0)
    assert row.steps == [own, "woken"] * 3
