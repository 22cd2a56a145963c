"""Neighbours publish the wills of clients that were lost together with their device."""

from contextlib import asynccontextmanager
from dataclasses import replace
from math import inf, nan
from types import SimpleNamespace

import msgspec
import pytest

from flockmq_broker.mesh.wire.frame import LINK_MESSAGE_BYTES_MAX
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.server.clients.wills import registry as wills
from flockmq_broker.server.clients.wills.replicas import (
    KEYS_MAX,
    MESSAGE_BYTES_MAX,
    WillChanges,
    WillReplica,
    WillReplicator,
)
from flockmq_broker.server.clients.wills.will import RegisteredWill
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.links.link import Neighbour
from tests.broker.node.fleet import Listener, chain, graph, start
from tests.broker.server.clients.harness import client
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

TOPIC = "zigbee2mqtt/bridge/state"
WILL = (TOPIC, b"offline", 1, True)


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(wills, "_TOGETHER_S", 0.0)


def hurry(*nodes):
    """Let clients be silent for a moment only. Questions to the mesh are answered as late as usual."""
    for node in nodes:
        copies = node.clients._will_replicator
        copies._limits = replace(copies._limits, reconnect_s=0.2)


def copies(node):
    """Return the topics of the wills that a node keeps for its neighbours."""
    neighbours = node.clients._will_replicator._neighbours.values()
    return [copy.topic for each in neighbours for copy in each.copies.values()]


@asynccontextmanager
async def program(node, client_id="zigbee2mqtt", will=WILL):
    """Connect a program that is online."""
    async with client(SimpleNamespace(broker=node), client_id, will=will) as connected:
        await node.publish(TOPIC, b"online", qos=1, retained=True)
        yield connected


def cut(one, others):
    """End all links of a device, as for a power cut or a lost network."""
    one.fault_switch.silence(each.device for each in others)
    for other in others:
        other.fault_switch.silence([one.device])


@pytest.mark.slow
async def test_one_neighbour_publishes_the_will_and_a_device_that_is_back_restores_the_value(
    tmp_path,
):
    async with graph(tmp_path, ["ab", "ac", "bc"]) as nodes:
        a, b, c = nodes.values()
        hurry(a, b, c)
        heard = [Listener(node) for node in (b, c)]
        async with program(a):
            await until(lambda: copies(b) == copies(c) == [TOPIC], "the copies")
            cut(a, [b, c])
            await until(lambda: all(each.payloads(TOPIC) for each in heard), "the wills")
            await until(lambda: copies(b) + copies(c) == [], "both neighbours")
            taken = [node.clients._router.wills for node in (b, c)]
            await until(lambda: not any(each._due for each in taken), "the report")
            assert all(each.payloads(TOPIC)[-1] == b"offline" for each in heard)
            published = [m for m in heard[0].received if m.payload == b"offline"]
            assert len(published) == 1
            assert a.retained_value(TOPIC) == b"online"
            for node in (a, b, c):
                node.fault_switch.restore()
            await until(
                lambda: {n.retained_value(TOPIC) for n in (a, b, c)} == {b"online"}, "the value"
            )


@pytest.mark.slow
async def test_device_that_is_reached_through_others_is_not_lost(tmp_path):
    async with graph(tmp_path, ["ab", "ac", "bc"]) as nodes:
        a, b, c = nodes.values()
        async with program(a):
            await until(lambda: copies(b) == copies(c) == [TOPIC], "the copies")
            a.fault_switch.silence(["b"])
            b.fault_switch.silence(["a"])
            await until(lambda: not copies(b), "the answer through the third device")
            assert copies(c) == [TOPIC]
            assert not b.clients._router.wills._due


@pytest.mark.slow
async def test_will_that_two_neighbours_publish_reaches_each_subscriber_once(tmp_path):
    async with graph(tmp_path, ["ab", "ac"]) as nodes:
        a, b, c = nodes.values()
        hurry(a, b, c)
        heard = [Listener(node) for node in (b, c)]
        async with program(a), program(a, "events", ("events", b"gone", 1, False)):
            await until(lambda: len(copies(b)) == len(copies(c)) == 2, "the copies")
            cut(a, [b, c])
            await until(lambda: all(each.payloads("events") for each in heard), "the events")
            await until(
                lambda: all(each.payloads(TOPIC)[-1] == b"offline" for each in heard), "both"
            )
            b.dial(Neighbour("c", "127.0.0.1", c.port))
            await until(lambda: b._mesh.retained.hash == c._mesh.retained.hash, "one value")
            await b.publish("last", b"", qos=1)
            await c.publish("last", b"", qos=1)
            await until(lambda: all(len(h.payloads("last")) == 2 for h in heard), "the last")
            for each in heard:
                assert each.payloads(TOPIC).count(b"offline") == 1
                assert each.payloads("events") == [b"gone"]
            for node in (a, b, c):
                node.fault_switch.restore()
            await until(
                lambda: {n.retained_value(TOPIC) for n in (a, b, c)} == {b"online"}, "the value"
            )
            assert not any(node.clients._router.wills._due for node in (b, c))


@pytest.mark.slow
async def test_program_that_said_goodbye_or_has_moved_has_no_will(tmp_path):
    async with chain(tmp_path, "abc") as (a, b, c):
        hurry(a, b, c)
        heard = Listener(c)
        async with (
            program(a) as one,
            program(a, "moving", ("moved", b"gone", 1, False)),
            program(a, "staying", ("stayed", b"gone", 1, False)),
        ):
            await until(lambda: len(copies(b)) == 3, "the copies")
            one.send(packets.DISCONNECT_PACKET)
            await until(lambda: len(copies(b)) == 2, "the goodbye")
            async with program(c, "moving", ("moved", b"gone", 1, False)):
                cut(a, [b])
                await until(lambda: heard.payloads("stayed"), "the will of the lost program")
                await until(lambda: not b.clients._router.wills._due, "the answer")
                assert heard.payloads("moved") == []
                assert heard.payloads(TOPIC)[-1] == b"online"


@pytest.mark.slow
@pytest.mark.parametrize("other_will", [None, ("other", b"gone", 1, False)])
@pytest.mark.parametrize("elsewhere", ["b", "c"])
async def test_program_restarted_elsewhere_with_another_will_is_not_reported_as_lost(
    tmp_path, elsewhere, other_will
):
    async with chain(tmp_path, "abc") as (a, b, c):
        hurry(a, b, c)
        heard, new = Listener(c), {"b": b, "c": c}[elsewhere]
        namesake = ("devices/a", b"gone", 1, True)
        async with program(a), program(a, "sensor", namesake):
            await a.publish("devices/a", b"there", qos=1, retained=True)
            await until(lambda: len(copies(b)) == 2, "the copies")
            async with (
                program(new, will=other_will),
                program(new, "sensor", ("devices/new", b"gone", 1, True)),
            ):
                await until(lambda: len(heard.payloads(TOPIC)) > 3, "the programs")
                cut(a, [b])
                await until(lambda: heard.payloads("devices/a")[-1] == b"gone", "its will")
                await until(lambda: not b.clients._router.wills._due, "the answer")
                assert set(heard.payloads(TOPIC)) == {b"online"}


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False])
async def test_board_that_has_moved_on_with_another_id_is_not_reported_as_lost(tmp_path, is_new):
    """One that was there long before is another board."""

    async with chain(tmp_path, "abc") as (a, b, c):
        hurry(a, b, c)
        heard, there = Listener(c), c.clients._router.wills
        async with program(a, "esp-1"):
            await until(lambda: copies(b) == [TOPIC] and heard.payloads(TOPIC), "the copy")
            async with program(c, "esp-2"):
                await until(lambda: len(copies(b)) == 2, "its copy")
                if not is_new:
                    there._by_session["esp-2"] = there._by_session["esp-2"]._replace(connected=1)
                cut(a, [b])
                taken = b.clients._router.wills
                await until(lambda: len(copies(b)) == 1 and not taken._due, "the answer")
                if not is_new:
                    await until(lambda: b"offline" in heard.payloads(TOPIC), "the will")
                await b.publish("end", b"1", qos=1)
                await until(lambda: heard.payloads("end"), "all that b has published")
                assert (b"offline" in heard.payloads(TOPIC)) is not is_new


@pytest.mark.slow
async def test_program_that_said_goodbye_while_its_device_was_cut_off_has_no_will(tmp_path):
    async with chain(tmp_path, "abc") as (a, b, _):
        hurry(b)
        heard, taken = Listener(b), b.clients._router.wills
        taken._limits = replace(taken._limits, will_answer_s=1_000.0)
        hurry(a)
        async with program(a) as one:
            await until(lambda: copies(b) == [TOPIC], "the copy")
            cut(a, [b])
            await until(lambda: taken._due, "the end of the wait")
            one.send(packets.DISCONNECT_PACKET)
            await one.closed()
            for node in (a, b):
                node.fault_switch.restore()
            await until(lambda: not taken._due, "the goodbye")
            assert heard.payloads(TOPIC) == [b"online"]


async def test_neighbour_takes_no_will_that_it_may_not_publish(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        topics = ["flock/v1/town/heartbeat/a", "local/x", "$SYS/x", "fine"]
        async with program(a, "one", (topics[0], b"w", 0, False)):
            async with (
                program(a, "two", (topics[1], b"w", 0, False)),
                program(a, "three", (topics[2], b"w", 0, False)),
                program(a, "four", (topics[3], b"w", 0, False)),
            ):
                await until(lambda: copies(b) == ["fine"], "the only copy")
            await until(lambda: copies(b) == [], "that none is left")
        changes = []
        a.watch_links(lambda *change: changes.append(change))
        for rubbish in (b"", b"\x93", b"\xc1", b"\x93\xc3\x91\x91\x01\x90"):
            a.links.send_wills("b", rubbish)
        rubbish = [
            (3, 1.0, 1),
            (1, nan, 1),
            (1, inf, 1),
            (1, 1e300, 1),
            (1, -1.0, 1),
            (1, 1.0, -1),
        ]
        held = [
            WillReplica("x", "x", "x", b"", qos, False, b"", wait_s, number)
            for qos, wait_s, number in rubbish
        ]
        # What only b itself, or no client, may write.
        held += [
            WillReplica("x", "x", topic, b"7", 1, False, b"", 1.0, 1)
            for topic in ("flock/v1/town/sensor/b/gas", "flock/v1/clients")
        ]
        for copy in held:
            message = msgspec.msgpack.encode(WillChanges(everything=False, held=[copy], settled=[]))
            a.links.send_wills("b", message)
        async with program(a):
            await until(lambda: copies(b) == [TOPIC], "a copy")
        assert not changes


async def test_device_that_starts_again_publishes_no_will_a_second_time(tmp_path):
    async with graph(tmp_path, ["ab"]) as nodes:
        a, b = nodes.values()
        hurry(a)
        heard = Listener(b)
        async with program(a):
            await until(lambda: copies(b) == [TOPIC], "a copy")
            await a.stop()
        await until(lambda: heard.payloads(TOPIC)[-1] == b"offline", "the will")
        again = await start("a", tmp_path, [b])
        try:
            assert again.clients._router.wills._due
            await until(lambda: not again.clients._router.wills._due, "the report")
            assert heard.payloads(TOPIC) == [b"online", b"offline"]
        finally:
            await again.stop()


def test_wills_and_settled_keys_of_one_turn_fit_into_frames():
    links, wills = (
        SimpleNamespace(receive_wills=lambda _: None),
        SimpleNamespace(topic_bridge=None),
    )
    copies = WillReplicator(wills, links, "a", Limits(), secured=False)
    held = [
        RegisteredWill("s", "c", Will(topic, bytes(size_bytes), 1, retained=True), 60, 1)
        for topic, size_bytes in [("t", MESSAGE_BYTES_MAX - 99)] * 3 + [("\u5b9a" * 300, 1)] * 99
    ]
    messages = copies._messages(held, ["0" * 32] * KEYS_MAX * 2)
    assert max(map(len, messages)) <= LINK_MESSAGE_BYTES_MAX
    decoded = [msgspec.msgpack.decode(message, type=WillChanges) for message in messages]
    assert sum(len(each.held) for each in decoded) == len(held)
    assert sum(len(each.settled) for each in decoded) == 2 * KEYS_MAX


def test_neighbours_are_sent_nothing_while_another_ones_answer_is_missing():
    sent = []

    def send_wills(peer, message):
        if peer != "silent":
            sent.append(peer)
        return peer != "silent"

    links = SimpleNamespace(receive_wills=lambda _: None, send_wills=send_wills)
    copies = WillReplicator(
        SimpleNamespace(all_wills=list, topic_bridge=None), links, "a", Limits(), secured=False
    )
    for peer in ("b", "silent"):
        copies.on_link(peer, up=True)
    for _ in range(3):
        copies.send()
    assert sent == ["b"]
