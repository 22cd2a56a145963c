"""Telemetry of other devices waits to share a turn, and nothing else does."""

import asyncio
from random import Random
from unittest.mock import Mock

import pytest

from flockmq_broker.mesh.wire.frame import PING, encode_frame, encode_record, is_telemetry
from flockmq_broker.server.links.fault_switch import FaultSwitch
from flockmq_broker.server.links.manager import Links
from flockmq_broker.server.links.telemetry_frames import (
    HURRIED_PER_S,
    WAITING_BYTES_MAX,
    TelemetryFrames,
)
from flockmq_broker.topics.contract import CALL_DEADLINE_MS
from tests.broker.mesh.unicast import mesh_linked_to
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until


def published(**options):
    """Return a frame with one message that was published with these options."""
    mesh = mesh_linked_to("b")
    mesh.publish("t", b"x", 0, **options)
    mesh.finish_bundles(0)
    [data] = mesh.frames_to_send("b", 1 << 20, 0)
    return data


@pytest.mark.parametrize(
    ("options", "waits"),
    [
        ({"priority": 3, "lifetime_ms": 3_000}, True),
        ({"priority": 3, "lifetime_ms": CALL_DEADLINE_MS}, True),
        ({"priority": 3}, True),
        ({"priority": 3, "lifetime_ms": 1_000}, False),
        ({"priority": 3, "qos": 1}, False),
        ({"priority": 2}, False),
        ({"priority": 1, "lifetime_ms": 3_000}, False),
    ],
)
def test_only_telemetry_that_lives_long_enough_waits(options, waits):
    assert is_telemetry(published(**options)) is waits


HEARTBEAT = {"priority": 3, "lifetime_ms": 3_000}


def linked(*peers):
    """Return a function that lets a neighbour's frame arrive, and the list of those that the mesh has got."""
    received, pipes = [], {peer: Mock() for peer in peers}
    mesh = Mock(has_neighbours=False, receive=lambda peer, frame, _: received.append((peer, frame)))
    links = Links("self", mesh, FaultSwitch(), Random(1), None, lambda: None)
    for peer, pipe in pipes.items():
        links.link_attached(peer, pipe)
    return lambda peer, frame: links.link_frame(peer, pipes[peer], frame), received


async def test_frames_of_a_neighbour_keep_their_order():
    arrive, received = linked("a", "b")
    heartbeat, ping = published(**HEARTBEAT), encode_frame([encode_record(PING, b"")])
    arrive("a", heartbeat)
    assert not received
    await until(lambda: received, "the first one, at once")
    received.clear()
    arrive("a", heartbeat)
    arrive("b", heartbeat)
    assert not received
    arrive("a", ping)
    assert received == [("a", heartbeat), ("a", ping)]
    await until(lambda: len(received) == 3, "the other neighbour's, later")


async def test_only_some_frames_wait():
    arrive, received = linked("a")
    heartbeat = published(**HEARTBEAT)
    held = WAITING_BYTES_MAX // len(heartbeat)
    for _ in range(held):
        arrive("a", heartbeat)
    assert not received
    arrive("a", heartbeat)
    assert len(received) == held + 1
    arrive("a", heartbeat)
    assert len(received) == held + 1


def test_damaged_frame_does_not_wait():
    heartbeat = published(**HEARTBEAT)
    assert not any(is_telemetry(heartbeat[:length]) for length in range(6, len(heartbeat)))


@pytest.mark.interpreted
async def test_heartbeats_wait_for_each_other_and_arrive(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        listener, waiting = Listener(c), b.links._telemetry.waiting
        topic = "flock/v1/s/heartbeat/a"
        sent = 0

        def wait_together():
            nonlocal sent
            sent += 1
            a.publish_nowait(topic, b"%d" % sent)
            return len(waiting.get("a", ())) > 1

        await until(wait_together, "two that wait at the relay")
        await until(lambda: b"%d" % sent in listener.payloads(topic), "the last heartbeat")


@pytest.mark.virtual_time
async def test_hurried_device_holds_frames_only_during_a_flood():
    frames = TelemetryFrames(Mock(), Mock())
    frames.is_hurried = True

    async def held(per_s):
        """Offer frames for three seconds, and return whether those of the last were held."""
        answers = []
        for _ in range(3 * per_s):
            answers.append(frames.hold("b", b"x"))
            await asyncio.sleep(1 / per_s)
        return set(answers[-per_s:])

    assert await held(HURRIED_PER_S // 2) == {False}
    assert await held(HURRIED_PER_S * 3) == {True}
    assert await held(HURRIED_PER_S // 2) == {False}
