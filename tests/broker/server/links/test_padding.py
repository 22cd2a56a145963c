"""Steady links write the same number of bytes at each beat, whatever there is to send."""

import asyncio
import os
from collections import deque
from random import Random

import pytest

from bench.common.tcp_proxy import TcpProxy
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mqtt.packets import PacketParser, parse_publish, publish_frames, string_field
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.server.transport.padding import BEAT_S, BEATS_MAX, ConstantRatePacer
from tests.broker.node.fleet import Listener, established, start
from tests.broker.node.virtual import run
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.server.links.watcher import Watcher
from tests.support.waiting import until

FIELD = string_field("mesh/v1/b/a")
BYTES = 1_000
"""At each beat, with 40 kbit/s."""


class Transport:
    """A connection that notes what is written, and when."""

    unsent_bytes = 0

    def __init__(self):
        self.writes = []
        self.closed = False

    def write(self, data):
        self.writes.append((round(asyncio.get_running_loop().time(), 3), data))

    def get_write_buffer_size(self):
        return self.unsent_bytes

    def is_closing(self):
        return self.closed

    def close(self):
        self.closed = True

    abort = close

    def frames(self):
        """Return the frames that were written, without padding."""
        parser = PacketParser()
        parser.feed(b"".join(data for _, data in self.writes))
        found = [parse_publish(flags, body)[1] for _, flags, body in parser.packets()]
        return [each for each in found if frame.decode_frame(each)[0][0] != frame.PADDING]


def pad(transport, on_room=lambda: None):
    return ConstantRatePacer(40).pad(transport, FIELD, on_room)


@pytest.mark.virtual_time
async def test_sizes_and_times_are_the_same_whatever_is_sent():
    frames = [
        frame.encode_link_message(frame.DIRECT, os.urandom(size)) for size in range(0, 900, 7)
    ]

    async def sent(transport):
        link, random = pad(transport), Random(1)
        for each in frames:
            await asyncio.sleep(random.choice([0, 0.1, 0.5, 3]))
            link.write(publish_frames(FIELD, [each]))
        await asyncio.sleep(5)
        link.abort()
        return transport

    transport = await sent(Transport())
    assert {len(data) for _, data in transport.writes} == {BYTES}
    times = [at_s for at_s, _ in transport.writes]
    assert times == [round(times[0] + number * BEAT_S, 3) for number in range(len(times))]
    assert transport.frames() == frames


@pytest.mark.slow
def test_padding_fills_any_gap():
    async def sent(transport, size):
        link = pad(transport)
        link.write(publish_frames(FIELD, [frame.encode_padding(size)]))
        await asyncio.sleep(3 * BEAT_S)
        link.abort()
        return transport

    for size in range(BYTES - 200, BYTES):
        transport = run(sent(Transport(), size))
        assert [len(data) for _, data in transport.writes] == [BYTES] * len(transport.writes)
        assert transport.frames() == []


@pytest.mark.virtual_time
async def test_nothing_is_written_before_the_first_frame():
    """A neighbour takes a connection for a link by its first frame."""

    async def sent(transport):
        link = pad(transport)
        await asyncio.sleep(1)
        before = list(transport.writes)
        link.write(publish_frames(FIELD, [b"hello"]))
        await asyncio.sleep(1)
        link.abort()
        return before, transport.writes[0][1]

    before, first = await sent(Transport())
    assert before == []
    assert first.startswith(publish_frames(FIELD, [b"hello"]))


@pytest.mark.virtual_time
async def test_what_takes_too_long_is_written_at_once_in_records_of_the_same_size():
    async def sent(transport):
        link, rooms = pad(transport, lambda: rooms.append(1)), []
        link.write(publish_frames(FIELD, [os.urandom(60_000)]))
        await asyncio.sleep(2 * BEAT_S)
        link.abort()
        return transport, rooms

    transport, rooms = await sent(Transport())
    assert {len(data) for _, data in transport.writes} == {BYTES}
    assert len([at_s for at_s, _ in transport.writes if at_s == transport.writes[0][0]]) == 60
    assert rooms == [1], "the mesh is told once that there is room"


@pytest.mark.virtual_time
async def test_a_network_that_takes_nothing_is_not_flooded():
    async def sent(transport):
        link = pad(transport)
        link.write(b"0" * 10)
        transport.unsent_bytes = 1
        await asyncio.sleep(10)
        transport.unsent_bytes = 0
        await asyncio.sleep(BEAT_S)
        link.abort()
        return len(transport.writes)

    assert await sent(Transport()) in {1, 2}


@pytest.mark.virtual_time
async def test_what_waits_is_written_before_the_connection_closes():
    async def sent(transport):
        link = pad(transport)
        link.write(publish_frames(FIELD, [b"last"]))
        link.close()
        await asyncio.sleep(1)
        return transport.writes

    ((_, data),) = await sent(Transport())
    assert len(data) == BYTES
    assert b"last" in data


async def test_steady_transport_describes_its_connection_and_cannot_close_one_side():
    """A half-close would overtake what waits for the next beat."""
    transport = Transport()
    transport.get_extra_info = {"peername": ("127.0.0.1", 1)}.get
    link = pad(transport)
    assert link.get_extra_info("peername") == ("127.0.0.1", 1)
    assert link.can_write_eof() is False
    link.abort()


# What the mesh gives to such a link.


class Neighbours:
    """Two meshes; the first one's frames are passed on as a steady link does, a beat at a time."""

    def __init__(self):
        self.now_ns = 0
        self.a, self.b = (
            Mesh(name, Random(1), now_ns=0, wall_ms=1_700_000_000_000) for name in "ab"
        )
        self.a.link_up("b", 0, 5 * BYTES)
        self.b.link_up("a", 0)
        self.frames = []
        """All that were sent."""
        self.waiting = deque()
        """Those on their way, with the bytes that are still to pass."""
        self.delivered = []
        for _ in range(20):
            self.beat()
        self.frames.clear()

    def beat(self):
        """Pass on what a beat takes, and all answers."""
        self.now_ns += round(BEAT_S * 1000) * MS
        for mesh in (self.a, self.b):
            if mesh.next_timer() <= self.now_ns:
                mesh.handle_timer(self.now_ns)
            mesh.finish_bundles(self.now_ns)
        waiting_bytes = sum(size for size, _ in self.waiting)
        sent = self.a.frames_to_send("b", BYTES - waiting_bytes, self.now_ns)
        self.frames += sent
        self.waiting += [(len(each), each) for each in sent]
        waiting_bytes += sum(map(len, sent))
        room = BYTES if waiting_bytes <= BEATS_MAX * BYTES else waiting_bytes
        while self.waiting and room:
            size, each = self.waiting.popleft()
            if size > room:
                self.waiting.appendleft((size - room, each))
                break
            room -= size
            self.b.receive("a", each, self.now_ns)
        for each in self.b.frames_to_send("a", 100_000, self.now_ns):
            self.a.receive("b", each, self.now_ns)
        for mesh in (self.a, self.b):
            mesh.take_changes()
            while mesh.events:
                event = mesh.events.popleft()
                if mesh is self.b and hasattr(event, "messages"):
                    self.delivered += [message.topic for message in event.messages]

    def until(self, topic):
        """Return how many beats it takes until a message arrives."""
        beats = 0
        while topic not in self.delivered:
            self.beat()
            beats += 1
            assert beats < 1_000
        return beats


def test_frames_are_short_and_urgent_messages_pass_long_ones():
    pair = Neighbours()
    pair.a.publish("long", os.urandom(40_000), pair.now_ns, Policy(qos=1))
    pair.beat()
    pair.a.publish("urgent", b"", pair.now_ns, Policy(qos=1, priority=1))
    assert pair.until("urgent") <= 4
    pair.until("long")
    assert max(map(len, pair.frames)) <= 5 * BYTES
    assert "steady_exceeded" not in pair.a.statistics().counters


def test_messages_above_the_limit_are_sent_whole_and_counted():
    pair = Neighbours()
    pair.a.publish("picture", os.urandom(100_000), pair.now_ns, Policy(qos=1))
    assert pair.until("picture") < 10
    for _ in range(10):
        pair.beat()
    assert pair.a.statistics().counters["steady_exceeded"] == 1


def test_models_are_sent_whole():
    pair = Neighbours()
    pair.a.publish("model", os.urandom(60_000), pair.now_ns, Policy(qos=1, priority=4))
    assert pair.until("model") < 5
    for _ in range(10):
        pair.beat()
    assert "steady_exceeded" not in pair.a.statistics().counters


def test_seconds_are_counted_in_which_more_waits_than_the_link_carries():
    pair = Neighbours()
    for _ in range(100):
        pair.a.publish("many", os.urandom(500), pair.now_ns, Policy(qos=1))
        pair.beat()
        pair.a.publish("many", os.urandom(700), pair.now_ns, Policy(qos=1))
    pair.a.publish("last", b"", pair.now_ns, Policy(qos=1))
    pair.until("last")
    assert pair.a.statistics().counters["steady_late_s"] > 3


# Real devices.


@pytest.mark.slow
@pytest.mark.parametrize("who", ["dials", "accepts"])
@pytest.mark.virtual_time
async def test_a_device_is_steady_whichever_side_dials_and_whatever_the_other_does(tmp_path, who):
    fleet, watcher = FleetIdentities(tmp_path), Watcher()
    tls = {name: fleet.tls(name) for name in ("dials", "accepts")}
    tls[who] = tls[who]._replace(steady_kbit_s=200)
    b = await start("accepts", tmp_path / "b", tls=tls["accepts"])
    proxy = TcpProxy(b.link_port, watch=watcher.note)
    await proxy.start()
    a = await start("dials", tmp_path / "a", tls=tls["dials"])
    a.dial(Neighbour("accepts", "127.0.0.1", proxy.port))
    try:
        for one, other in ((a, b), (b, a)):
            await until(lambda one=one, other=other: other.device in established(one), "a link")
        for one, other in ((a, b), (b, a)):
            await until(lambda: one.links.has_constant_rate(other.device), "padding")  # noqa: B023 - awaited before the next round
        watcher.records.clear()
        received = {node: Listener(node) for node in (a, b)}
        for size in (10, 300, 7_000, 30_000):
            for one, other in ((a, b), (b, a)):
                wanted = os.urandom(size)
                await one.publish("t", wanted, qos=1)
                await until(
                    lambda other=other, wanted=wanted: wanted in received[other].payloads("t"),
                    "the message",
                )
    finally:
        await a.stop()
        await b.stop()
        await proxy.close()
    side = ("dials", "accepts").index(who)
    steady_sizes, other_sizes = [
        [each.size_bytes for each in watcher.records if each.side == at] for at in (side, 1 - side)
    ]
    assert set(steady_sizes[:-1]) == {5_000 + 22}, "all but the end of the connection"
    assert len(set(other_sizes)) > 3
