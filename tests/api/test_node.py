"""`flockmq.Node`: its streams, its arguments, and what survives."""

import asyncio
import contextlib
import math
import os
import time

import pytest

import flockmq
from flockmq.testing import LocalFleet
from flockmq_agent.core.program_api import messages as module
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import DEADLINE_S, device_toml


async def payloads(stream, count):
    return [(await anext(stream)).payload for _ in range(count)]


async def test_slow_reader_loses_oldest_messages_and_counts_them(monkeypatch):
    monkeypatch.setattr(module, "MESSAGES_MAX", 3)

    async with flockmq.Node("kitchen", port=0) as node:
        stream = node.messages("n")
        for number in range(5):
            await node.publish("n", str(number))
        assert await payloads(stream, 3) == [b"2", b"3", b"4"]
        assert stream.dropped == 2


async def test_slow_reader_loses_superseded_counts_before_an_order(monkeypatch):
    monkeypatch.setattr(module, "MESSAGES_MAX", 3)

    async with flockmq.Node("kitchen", port=0) as node:
        stream = node.messages("#")
        await node.publish("orders", "go", qos=1)
        for number in range(3):
            await node.publish("flock/v1/home/count/kitchen/people", str(number))
        assert await payloads(stream, 2) == [b"go", b"2"]


async def test_slow_reader_keeps_all_retained_values(monkeypatch):
    monkeypatch.setattr(module, "MESSAGES_MAX", 2)

    async with flockmq.Node("kitchen", port=0) as node:
        for number in range(4):
            await node.publish(f"n/{number}", str(number), retain=True)
        stream = node.messages("n/#")
        for number in range(4, 7):
            await node.publish("n/new", str(number))
        expected = [b"0", b"1", b"2", b"3", b"5", b"6"]
        assert sorted(await payloads(stream, 6)) == expected
        assert stream.dropped == 1


@pytest.mark.parametrize("topic", ["lamp", "local/lamp"])
async def test_value_published_just_before_a_stream_begins_arrives_once(topic):
    async with flockmq.Node("kitchen", port=0) as node:
        node.messages("another")
        for payload in ("dim", "on"):
            node.publish_nowait(topic, payload, retained=True)
        stream = node.messages(topic)
        await node.publish(topic, "off", retain=True)
        found = [await anext(stream) for _ in range(2)]
        assert [(each.payload, each.retained) for each in found] == [
            (b"on", True),
            (b"off", False),
        ]


async def test_stream_ends_when_closed_or_when_node_stops():
    async with flockmq.Node("kitchen", port=0) as node:
        closed, open_stream = node.messages("#"), node.messages("#")
        reading = asyncio.ensure_future(anext(open_stream))
        await node.publish("a", "1")
        assert (await reading).payload == b"1"
        closed.close()
        assert [message async for message in closed] == []
        reading = asyncio.ensure_future(anext(open_stream, None))
        await asyncio.sleep(0)
    assert await reading is None
    late = node.messages("#")
    assert await asyncio.wait_for(anext(late, None), timeout=DEADLINE_S) is None


def new_node(directory):
    return flockmq.Node("kitchen", port=0, state=directory / "state")


def new_device(directory):
    return flockmq.Device(flockmq.load_config(device_toml(directory)))


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_second_stop_waits_for_the_first(tmp_path, make):
    """A handler of a signal may call `stop`, which ends the streams that an `async with` block reads."""

    async with make(tmp_path) as started:
        first = asyncio.create_task(started.stop())
        await asyncio.sleep(0)
    assert first.done()


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_second_stop_closes_no_files_of_the_program(tmp_path, make):
    async with make(tmp_path) as started:
        pass
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context((tmp_path / str(n)).open("w")) for n in range(20)]
        await started.stop()
        with pytest.raises(flockmq.ConfigError, match="was stopped; create a new"):
            async with started:
                pass
        for file in files:
            os.fstat(file.fileno())


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_second_start_changes_nothing(tmp_path, make):
    async with make(tmp_path) as started:
        node = getattr(started, "node", started)
        port, tasks = node.port, len(asyncio.all_tasks())
        await started.start()
        assert (node.port, len(asyncio.all_tasks())) == (port, tasks)


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_two_starts_at_the_same_time_are_one(tmp_path, make):
    started = make(tmp_path)
    await asyncio.gather(started.start(), started.start())
    clocks = [task for task in asyncio.all_tasks() if task.get_name().endswith(" clock")]
    assert len(clocks) == 1
    await started.stop()


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_publish_after_the_stop_is_an_error(tmp_path, make):
    async with make(tmp_path) as stopped:
        pass
    publish = getattr(stopped, "node", stopped).publish
    with pytest.raises(flockmq.StoreFailed, match="the node was stopped"):
        await asyncio.wait_for(publish("a", "1", qos=1), DEADLINE_S)


async def test_unused_stream_is_removed():
    async with flockmq.Node("kitchen", port=0) as node:
        await node.publish("a", "1", retain=True)
        async for message in node.messages("a"):
            assert message.retained
            break
        await asyncio.sleep(0)
        assert len(node._streams._open) == 0


@pytest.mark.parametrize("wrong", ["", "a/#/b", "a+", "$share/workers/a+"])
async def test_invalid_filter_is_rejected(wrong):
    async with flockmq.Node("kitchen", port=0) as node:
        with pytest.raises(ValueError, match="topic filter"):
            node.messages(wrong)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"payload": object()}, TypeError),
        ({"payload": None}, TypeError),
        ({"payload": {"ranges": [1.5, math.inf]}}, ValueError),
        ({"payload": b"", "qos": 3}, ValueError),
        ({"payload": b"", "topic": "a/+"}, ValueError),
    ],
)
async def test_invalid_publish_is_rejected(arguments, error):
    async with flockmq.Node("kitchen", port=0) as node:
        with pytest.raises(error):
            await node.publish(**{"topic": "a"} | arguments)
        stream = node.messages("a")
        await node.publish("a", bytearray(b"fine"), qos=1)
        assert await payloads(stream, 1) == [b"fine"]


@pytest.mark.slow
def test_only_a_state_folder_survives_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temporary"))
    (tmp_path / "temporary").mkdir()

    async def story(state):
        async with flockmq.Node("kitchen", port=0, state=state) as node:
            before = [message.payload for message in node._streams._retained("lamp")]
            await node.publish("lamp", b"on", qos=1, retain=True)
        return before

    assert asyncio.run(story(None)) == asyncio.run(story(None)) == []
    assert list((tmp_path / "temporary").iterdir()) == []
    assert asyncio.run(story(str(tmp_path / "state"))) == []
    assert asyncio.run(story(tmp_path / "state")) == [b"on"]


def test_plain_connections_need_loopback_or_plain_listen():
    away = flockmq.Neighbour("garden", "192.0.2.7", 1883)
    for arguments in ({"host": "0.0.0.0"}, {"neighbours": [away]}):
        with pytest.raises(flockmq.ConfigError, match="identity=, or plain_listen=True"):
            flockmq.Node("kitchen", port=0, **arguments)
    with pytest.raises(flockmq.ConfigError, match="'Kitchen' is not a valid id"):
        flockmq.Node("Kitchen", port=0)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (
            {"neighbours": [flockmq.Neighbour("Kitchen", "127.0.0.1", 1)]},
            "'Kitchen' is not a valid",
        ),
        (
            {"neighbours": [flockmq.Neighbour("garden", "127.0.0.1", 1)]},
            "garden is this node itself",
        ),
        ({"neighbours": ["b"]}, r"neighbours has 'b'; write flockmq.Neighbour\(name, host, port\)"),
        ({"site": "My Home"}, "'My Home' is not a valid id"),
        ({"port": 70_000}, "port 70000 is not between 0 and 65535"),
        ({"tls_port": -1}, "port -1 is not between"),
    ],
)
def test_wrong_arguments_are_explained(arguments, reason):
    with pytest.raises(flockmq.ConfigError, match=reason):
        flockmq.Node("garden", **{"port": 0} | arguments)


@pytest.mark.slow
async def test_nodes_with_identities_link_by_tls(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)

    where = {"port": 0, "tls_host": "127.0.0.1", "tls_port": 0}
    async with flockmq.Node("kitchen", identity=fleet.join("kitchen"), **where) as kitchen:
        near = flockmq.Neighbour("kitchen", "127.0.0.1", kitchen.link_port)
        identity = fleet.join("garden")
        async with flockmq.Node("garden", identity=identity, neighbours=[near], **where) as garden:
            stream = kitchen.messages("door")
            await garden.publish("door", "open", qos=1)
            assert (await anext(stream)).origin == "garden"
    with pytest.raises(flockmq.FlockmqError, match="this is device cellar"):
        flockmq.Node("cellar", identity=identity, **where)


async def test_linked_returns_once_a_neighbour_has_linked_and_fails_when_the_node_stops():
    async with flockmq.Node("a", port=0) as a:
        waits = asyncio.create_task(a.linked("b"))
        never = asyncio.create_task(a.linked("c"))
        near = flockmq.Neighbour("a", "127.0.0.1", a.port)
        async with flockmq.Node("b", port=0, neighbours=[near]) as b:
            await asyncio.wait_for(asyncio.gather(waits, b.linked("a")), DEADLINE_S)
        with pytest.raises(flockmq.ConfigError, match="'Robot B' is not a valid id"):
            await a.linked("Robot B")
        assert not never.done()
    with pytest.raises(flockmq.ConfigError, match="a was stopped, so c cannot link to it"):
        await asyncio.wait_for(never, DEADLINE_S)


async def test_values_travel_as_json():
    async with flockmq.Node("kitchen", port=0) as node:
        stream = node.messages("a")
        for value in ({"x_m": 1}, [1, None], 2.5, "text", b"{}"):
            await node.publish("a", value)
        sent = await payloads(stream, 5)
        assert sent == [b'{"x_m":1}', b"[1,null]", b"2.5", b"text", b"{}"]
        await node.publish("a", {"x_m": 1})
        assert (await anext(stream)).json() == {"x_m": 1}
        await node.publish("a", "on")
        with pytest.raises(ValueError, match="payload on a is not JSON: b'on'"):
            (await anext(stream)).json()


async def test_calls_take_and_return_values():
    async with flockmq.Node("kitchen", port=0) as node:
        calls = flockmq.Calls(node, site="home")
        calls.serve("add", lambda request: sum(request.json()))
        assert await calls.call("kitchen", "add", [2, 3]) == 5
        assert await calls.call("kitchen", "add", b"[2, 3]") == b"5"
        calls.serve("stop", lambda _: None)
        assert await calls.call("kitchen", "stop") is None


async def test_what_needs_a_start_says_so():
    node = flockmq.Node("kitchen", port=0)
    with pytest.raises(flockmq.NotStarted, match="only while the broker is running"):
        _ = node.port
    with pytest.warns(RuntimeWarning, match="kitchen has not started, so the message on a waits"):
        await node.publish("a", "1", qos=1, retain=True)
    async with node:
        assert (await anext(node.messages("a"))).payload == b"1"
    fixed = flockmq.Node("kitchen", port=1884)
    assert fixed.port == 1884
    await fixed.stop()


@pytest.mark.parametrize("make", [new_node, new_device])
async def test_device_that_serves_nothing_says_so(tmp_path, make):
    async with make(tmp_path) as idle:
        at = getattr(idle, "node", idle)
        near = flockmq.Neighbour(at.device, "127.0.0.1", at.port)
        async with flockmq.Node("asking", port=0, neighbours=[near]) as asking:
            await asking.linked(at.device)
            calls = flockmq.Calls(asking, site="home" if at is idle else "town")
            with pytest.raises(flockmq.CallFailed, match="has no service add"):
                await calls.call(at.device, "add", [2, 3])


async def test_completion_offers_what_programs_need():
    async with flockmq.Node("kitchen", port=0) as node:
        offered = [name for name in dir(node) if not name.startswith("_")]
    assert (
        " ".join(offered)
        == "device dial link_port linked messages port publish retained_value start stop"
    )


async def test_late_answer_is_a_timeout():
    async with flockmq.Node("kitchen", port=0) as node:
        calls = flockmq.Calls(node, site="home")
        calls.serve("sleep", lambda _: None, answers=False)
        with pytest.raises(TimeoutError, match="sleep of kitchen: no answer within 10 ms"):
            await calls.call("kitchen", "sleep", timeout=0.01)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_stream_from_before_the_first_link_gets_the_retained_values_of_the_fleet():
    async with LocalFleet("a", "b") as fleet:
        await asyncio.sleep(5)
        for speed in range(3):
            await fleet["a"].publish("config/speed", speed, qos=1, retain=True)
        await fleet["a"].publish("config/once", "gone", qos=1)
        fleet.cut("a", "b")
        stream = (await fleet.add("new")).messages("config/#")
        await fleet.heal()
        asyncio.get_running_loop().call_later(5, stream.close)
        assert [(each.topic, each.json(), each.retained) async for each in stream] == [
            ("config/speed", 2, True)
        ]
