"""While a robot's poses come steadily, only what lasts causes a flush."""

import asyncio
import time

import pytest

from flockmq_broker.mesh.limits import STEADY_MS
from tests.broker.node.fleet import chain

pytestmark = pytest.mark.virtual_time

POSE = "flock/v1/home/sensor/a/pose"
SCAN = "local/flockmq/scan/camera"
REPORT = "flock/v1/home/tracks/a/camera"
OBSTACLE = "flock/v1/home/obstacle/b/person"


class Robot:
    """A node that publishes poses, and the times of its commits."""

    def __init__(self, node):
        self.node, self.commits_s, commit = node, [], node._commits.commit
        node.steps.pose_topic = POSE
        node._commits.commit = lambda *what, **how: (
            self.commits_s.append(time.monotonic()) or commit(*what, **how)
        )

    async def step(self, count, period_s=0.1):
        for _ in range(count):
            self.node.publish_nowait(POSE, b"{}")
            await asyncio.sleep(period_s)


@pytest.fixture
async def nodes(tmp_path):
    async with chain(tmp_path) as (a, b, _):
        await asyncio.sleep(3.3)
        yield Robot(a), b


async def test_steady_steps_share_a_flush_each_second(nodes):
    robot, _ = nodes
    await robot.step(3)
    robot.commits_s.clear()
    await robot.step(30)
    assert len(robot.commits_s) == 3


async def test_scan_of_a_step_is_delivered_at_once_before_its_pose_and_needs_no_commit(nodes):
    robot, topics = nodes[0], []
    robot.node.subscribe(
        lambda batch: topics.extend(each.topic for each in batch),
        prefixes=(SCAN, POSE),
        waits_for_disk=False,
    )
    await robot.step(3)
    robot.commits_s.clear()
    for _ in range(30):
        topics.clear()
        robot.node.publish_nowait(SCAN, b"[]")
        await robot.step(1, 0.001)
        assert topics == [SCAN, POSE]
        await asyncio.sleep(0.099)
    assert len(robot.commits_s) == 3


async def test_model_starts_before_the_report_of_a_steps_scan_is_sent(nodes):
    robot, neighbour = nodes
    node, order, received = robot.node, [], []
    neighbour.subscribe(received.extend, prefixes=(REPORT,))
    loop, send = asyncio.get_running_loop(), node.links.send_frames
    node.links.send_frames = lambda now_ns: order.append("send") or send(now_ns)

    def track():
        node.publish_nowait(REPORT, b'{"ttl_ms": 2000}')
        node.send_now()

    def wake(batch):
        for message in batch:
            loop.call_soon(track if message.topic == SCAN else lambda: order.append("model"))

    node.subscribe(wake, prefixes=(SCAN, POSE), waits_for_disk=False)
    await asyncio.sleep(0.03)
    order.clear()
    node.publish_nowait(SCAN, b"[]")
    await robot.step(1, 0.02)
    assert order[:2] == ["model", "send"]
    assert len(received) == 1


async def test_slow_poses_are_not_waited_for(nodes):
    robot, _ = nodes
    calls = []
    robot.node.steps.watchers.append(lambda: calls.append(time.monotonic()))
    await robot.step(5, 0.2)
    assert calls == []


async def test_what_has_waited_is_done_when_a_pose_is_late(nodes):
    robot, _ = nodes
    steps, steadiness = robot.node.steps, []
    steps.watchers.append(lambda: steadiness.append(steps.are_steady))
    await robot.step(3)
    robot.commits_s.clear()
    await asyncio.sleep(STEADY_MS / 1000 - 0.1 + 0.002)
    assert steadiness == [True, True, False]
    assert robot.commits_s


async def test_obstacle_and_heartbeat_wait_for_no_step_and_the_obstacle_is_stored_soon(nodes):
    robot, neighbour = nodes
    topics = []
    robot.node.subscribe(
        lambda batch: topics.extend(each.topic for each in batch), takes_samples=True
    )
    await robot.step(3)
    for _ in range(5):  # at most one of these meets the flush of a second
        await robot.step(1, 0.01)
        topics.clear(), robot.commits_s.clear()
        neighbour.publish_nowait(OBSTACLE, b'{"ttl_ms":2000}')
        neighbour.publish_nowait(heartbeat := "flock/v1/home/heartbeat/b", b"{}")
        await asyncio.sleep(0.01)
        assert sorted(topics) == [heartbeat, OBSTACLE]
        await asyncio.sleep(0.08)
        await robot.step(1, 0.03)
        assert robot.commits_s
        await asyncio.sleep(0.07)


async def test_work_that_no_motor_waits_for_follows_the_result_and_is_sent_with_it(nodes):
    node, order = nodes[0].node, []
    loop, send = asyncio.get_running_loop(), node.links.send_frames
    node.links.send_frames = lambda now_ns: order.append("send") or send(now_ns)

    def decide():
        order.append("result")
        node.publish_nowait("flock/v1/home/inference/a/drive", b"{}")

    def report():
        order.append("report")
        node.publish_nowait(REPORT, b'{"ttl_ms": 2000}')

    def on_pose(_):
        node.steps.after_model(report)
        loop.call_soon(decide)

    await nodes[0].step(3)
    node.subscribe(on_pose, prefixes=(POSE,), waits_for_disk=False)
    await asyncio.sleep(0.001)
    order.clear()
    await nodes[0].step(1, 0.0001)
    assert order == ["result", "report", "send"]


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_step_ends_also_if_its_turn_needs_a_commit(nodes, qos):
    node, ended = nodes[0].node, []
    node.publish_nowait("a/value", b"1", qos=qos, retained=True)
    node.publish_nowait(POSE, b"{}")
    node.steps.after_model(lambda: ended.append(True))
    await asyncio.sleep(0.01)
    assert (ended, node.steps.is_running) == ([True], False)


async def test_obstacles_that_come_with_a_pose_are_all_sent_before_the_model_runs(nodes):
    node, order = nodes[0].node, []
    node.settings.set_fleet_size(3)
    send = node.links.send_frames
    node.links.send_frames = lambda now_ns: send(now_ns) and not order.append("frames")
    node.subscribe(lambda _: order.append("pose"), prefixes=(POSE,), waits_for_disk=False)
    for name in "moved", "new":
        node.effects.publish(f"flock/v1/home/obstacle/a/{name}", b'{"ttl_ms":2000}', retained=False)
        node._turn.send_report()
    await nodes[0].step(1, 0.001)
    assert order[:3] == ["frames", "frames", "pose"]
