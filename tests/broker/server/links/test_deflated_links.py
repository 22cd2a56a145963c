"""Which links between real nodes are deflated, and what their histories hold."""

import asyncio
from random import Random

import pytest

from flockmq_broker.api.node import LINK_AHEAD_BYTES
from flockmq_broker.mesh.wire import frame
from flockmq_broker.server.transport.padding import ConstantRatePacer
from tests.broker.node.fleet import Listener, established, graph, start
from tests.broker.server.links.histories import OBSTACLE, ROCK, topics_in_history
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

HEARTBEAT = "flock/v1/town/heartbeat/a"
SECRET = OBSTACLE.encode() + ROCK
"""A user's payload that is packed like an obstacle's."""
EXPIRY = b"\x02\0\0\0\x3c"
"""The MQTT property that lets a message expire after a minute."""


class Tap:
    """A node's end of a link in memory, which keeps all that it has sent."""

    ahead_bytes, unsent_bytes = LINK_AHEAD_BYTES, 0

    def __init__(self, sender, receiver):
        self.frames, self.far, self._name, self._links = [], None, sender.device, receiver.links

    def send(self, frames):
        self.frames += frames
        for data in frames:
            self._pass_on(self._links.link_frame, data)

    def close(self):
        self._pass_on(self._links.link_detached)

    def use_constant_rate(self, _):
        return True

    def _pass_on(self, method, *arguments):
        asyncio.get_running_loop().call_soon(method, self._name, self.far, *arguments)


async def link(one, other, *, has_hub=False):
    """Link two nodes, and return the end of the first."""
    near, far = Tap(one, other), Tap(other, one)
    near.far, far.far = far, near
    for node, peer, tap in ((one, other, near), (other, one, far)):
        if has_hub:
            node.links.link_at_hub(peer.device, tap, 0)
        else:
            node.links.link_attached(peer.device, tap)
    await until(
        lambda: one.device in established(other) and other.device in established(one), "a link"
    )
    return near


async def report(sender, receiver):
    """Send an obstacle, and wait for it."""
    heard = Listener(receiver)
    await sender.publish(OBSTACLE, ROCK)
    await until(lambda: ROCK in heard.payloads(OBSTACLE), "the obstacle")


@pytest.fixture
async def nodes(tmp_path):
    started = [await start(name, tmp_path) for name in "abc"]
    yield started
    for node in started:
        await node.stop()


async def publish_secrets(node):
    """Publish users' messages of all kinds, each in one turn with an obstacle and a heartbeat. Return their topics."""
    secrets = {
        "best-effort": {"qos": 0},
        "reliable": {"qos": 1},
        "once": {"qos": 2},
        "retained": {"qos": 1, "retained": True},
        "expiring": {"qos": 1, "retained": True, "properties": EXPIRY},
        "flock/v1/town/sensor/a/badge": {},
        "flock/v1/town/picture/a/door": {},
        "flock/v1/town/task/a/codes": {},
        "flock/v1/town/call/c/unlock/a/1": {},
        "flock/v1/town/reply/c/a/1": {},
        f"{OBSTACLE}/pin": {"properties": EXPIRY},
    }
    for topic, options in secrets.items():
        node.publish_nowait(HEARTBEAT, ROCK)
        node.publish_nowait(topic, SECRET, **options)
        await node.publish(OBSTACLE, ROCK)
    await node.publish("large", SECRET + Random(1).randbytes(300_000), qos=1, retained=True)
    return {*secrets, "large"}


async def test_users_messages_enter_no_history_when_relayed_repaired_or_reconciled(nodes, tmp_path):
    a, b, c = nodes
    taps, heard = [await link(a, b), await link(b, c)], Listener(c)
    await until(lambda: not any(node.statistics().mesh.joining for node in nodes), "a fleet")
    topics = await publish_secrets(a)
    await until(lambda: all(map(heard.payloads, topics)), "all messages behind the relay")
    assert a.links.send_direct("b", SECRET)
    assert a.links.send_wills("b", SECRET)

    b.links.drop("c")
    await publish_secrets(a)
    taps.append(await link(b, c))
    await until(lambda: len(heard.payloads("reliable")) == 2, "the repair")

    new = await start("d", tmp_path)
    nodes.append(new)
    taps.append(await link(c, new))
    await until(lambda: all(map(new.retained_value, ("expiring", "large"))), "retained values")
    await asyncio.sleep(2)
    await report(a, new)

    plain = [data for tap in taps for data in tap.frames + tap.far.frames if data[0] == 1]
    kinds = {kind for data in plain for kind, _ in frame.decode_frame(data)}
    assert {frame.BUNDLE_REQUEST, frame.ENTRIES, frame.ACK} <= kinds
    for tap in taps:
        assert {OBSTACLE} <= set(topics_in_history(tap.frames)) <= {OBSTACLE, HEARTBEAT}
        assert topics_in_history(tap.far.frames) == []


@pytest.mark.parametrize("kind", ["direct", "hub", "steady at one end"])
async def test_only_a_direct_link_without_padding_is_deflated(nodes, kind):
    a, b, _ = nodes
    if kind == "steady at one end":
        a.links.pacer = ConstantRatePacer(200)
    tap = await link(a, b, has_hub=kind == "hub")
    await report(a, b)
    await report(b, a)
    expected = [OBSTACLE] * (kind == "direct")
    assert topics_in_history(tap.frames) == topics_in_history(tap.far.frames) == expected


async def test_statistics_count_the_bytes_as_they_were_sent(nodes):
    a, b, _ = nodes
    tap = await link(a, b)
    for _ in range(3):
        await report(a, b)
    (sender,), (receiver,) = a.statistics().mesh.peers, b.statistics().mesh.peers
    assert sender.bytes_out == receiver.bytes_in == sum(map(len, tap.frames))


async def test_frame_that_does_not_inflate_closes_the_link_and_the_next_link_repairs(nodes):
    a, b, _ = nodes
    tap, heard = await link(a, b), Listener(b)
    await report(a, b)
    tap.send([b"\2 damaged"])
    await a.publish(OBSTACLE, ROCK)
    await until(lambda: not established(a) and not established(b), "the end of the link")
    assert b.statistics().mesh.counters["bad_frames"] == 1
    await link(a, b)
    await until(lambda: len(heard.payloads(OBSTACLE)) == 2, "the missed obstacle")
    await report(a, b)


async def test_link_outlasts_a_short_cut_by_the_fault_switch(tmp_path):
    async with graph(tmp_path, ["ab"]) as linked:
        a, b = linked.values()
        heard = Listener(b)
        b.fault_switch.silence(["a"])
        await a.publish(OBSTACLE, ROCK)
        await asyncio.sleep(0.1)
        assert heard.payloads(OBSTACLE) == []
        b.fault_switch.restore()
        await report(a, b)
        assert "bad_frames" not in b.statistics().mesh.counters
