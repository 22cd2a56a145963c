"""Calls between real nodes: answers, errors, relays that die, and what MQTT clients see."""

import asyncio
import contextlib
import inspect
import json
import os
from itertools import pairwise

import pytest

from flockmq_broker.base.errors import CallFailed, CallTimeout, Refused, Unreachable
from flockmq_broker.services.rpc import calls as calls_module
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.topics.topic_names import call_topic, chunk_topic, reply_topic
from tests.broker.node.clients import lines, mosquitto_pub, mosquitto_sub, needs_mosquitto
from tests.broker.node.fleet import Listener, chain, graph, start
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

SITE = "site"
RING = [*pairwise("abcdefgh"), ("a", "h")]


def ask(sender, to, service="echo", call="1"):
    return call_topic(site=SITE, to=to, service=service, sender=sender, call=call)


def counter(node, name):
    return node.statistics().mesh.counters.get(name, 0)


async def publish_from_all(nodes, heard_by=()):
    """Have every node publish a message, so that routes are known."""
    listeners = [Listener(node) for node in nodes]
    for node in nodes:
        node.publish_nowait(f"here/{node.device}", b"", qos=1)
    for listener in listeners:
        await until(
            lambda listener=listener: len({m.origin for m in listener.received}) == len(nodes),
            "a message of every node",
        )


@contextlib.asynccontextmanager
async def heartbeats(nodes):
    """Publish from each node again and again, as agents do."""

    async def beat():
        while True:
            for node in nodes:
                node.publish_nowait(f"here/{node.device}", b"")
            await asyncio.sleep(0.2)

    task = asyncio.create_task(beat())
    try:
        yield
    finally:
        task.cancel()


@pytest.mark.slow
async def test_plain_and_asynchronous_services_answer_calls(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        await publish_from_all([a, b, c])
        asking, serving = RpcEndpoint(a, SITE), RpcEndpoint(c, SITE)
        requests = []

        async def later(request):
            requests.append(request)
            await asyncio.sleep(0)
            return b'{"later": true}'

        serving.serve("echo", lambda request: request.payload)
        serving.serve("later", later)
        assert await asking.call("c", "echo", b'{"n": 1}') == b'{"n": 1}'
        assert await asking.call("c", "later", b"[]") == b'{"later": true}'
        assert [(r.sender, r.payload) for r in requests] == [("a", b"[]")]
        many = await asyncio.gather(
            *(asking.call("c", "echo", b"%d" % number) for number in range(50))
        )
        assert many == [b"%d" % number for number in range(50)]
        assert counter(b, "unicast_relayed") >= 4


async def test_device_calls_itself(tmp_path):
    node = await start("a", tmp_path)
    calls = RpcEndpoint(node, SITE)
    calls.serve("echo", lambda request: request.payload)
    assert await calls.call("a", "echo", b'"x"') == b'"x"'
    await node.stop()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stopped", "silent"])
async def test_call_over_four_hops_succeeds_while_a_relay_dies(tmp_path, how):
    async with graph(tmp_path, RING) as nodes:
        await publish_from_all(nodes.values())
        asking, serving = RpcEndpoint(nodes["a"], SITE), RpcEndpoint(nodes["e"], SITE)
        served, dead = asyncio.Event(), asyncio.Event()

        async def slow(request):
            served.set()
            await dead.wait()
            return request.payload

        serving.serve("slow", slow)
        serving.serve("echo", lambda request: request.payload)
        await asking.call("e", "echo", b"0")
        through = "c" if counter(nodes["c"], "unicast_relayed") else "g"
        call = asyncio.create_task(asking.call("e", "slow", b"1", timeout=20))
        await served.wait()  # the request has passed the relay, the reply has not
        if how == "stopped":
            await nodes[through].stop()
        else:
            left, right = ("b", "d") if through == "c" else ("f", "h")
            nodes[through].fault_switch.silence({left, right})
            nodes[left].fault_switch.silence({through})
            nodes[right].fault_switch.silence({through})
        dead.set()
        alive = [node for name, node in nodes.items() if name != through]
        async with heartbeats(alive):
            assert await call == b"1"
            assert await asking.call("e", "slow", b"2", timeout=20) == b"2"
        assert counter(nodes["g" if through == "c" else "c"], "unicast_relayed") >= 1


async def test_unknown_device_is_unreachable(tmp_path):
    async with chain(tmp_path, "ab") as (a, _):
        with pytest.raises(Unreachable, match="echo of nobody"):
            await RpcEndpoint(a, SITE).call("nobody", "echo", b"0", timeout=1.5)
        assert "not delivered to nobody: unreachable" in a.statistics().last_problem
        assert counter(a, "unicast_unreachable") == 1


async def test_errors_are_returned_to_the_caller(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        asking, serving = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE)

        async def broken(request):
            raise KeyError(request.call)

        serving.serve("plain", lambda request: 1 / 0)
        serving.serve("broken", broken)
        serving.serve("text", lambda request: b"no json")
        serving.serve("odd", lambda request: object())
        serving.serve("large", lambda request: b'"' + bytes(b"x" * 300_000) + b'"')
        for service, text in (
            ("plain", "ZeroDivisionError"),
            ("broken", "KeyError"),
            ("text", "JSON"),
            ("odd", "TypeError"),
            ("large", "300"),
        ):
            with pytest.raises(CallFailed, match=text) as failed:
                await asking.call("b", service, b"0")
            assert failed.value.kind == "failed"
        with pytest.raises(CallFailed, match="no service other") as failed:
            await asking.call("b", "other", b"0")
        assert failed.value.kind == "no-service"


@pytest.mark.slow
async def test_binary_calls_carry_any_bytes_and_more_than_one_message(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        asking, serving = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE)

        async def reverse(request):
            return request.payload[::-1]

        serving.serve("reverse", reverse, binary=True)
        serving.serve("json", lambda request: request.payload)
        for size in (0, 1, 12_000, 3_000_000):
            body = os.urandom(size)
            assert await asking.call("b", "reverse", body, binary=True) == body[::-1]
        with pytest.raises(CallFailed, match="are binary"):
            await asking.call("b", "reverse", b"{}")
        with pytest.raises(CallFailed, match="are JSON"):
            await asking.call("b", "json", b"{}", binary=True)
        a.publish_nowait(ask("a", "b", "absent"), b"\x01\x00\x01\x00\x02second of two")
        with pytest.raises(CallFailed, match="are JSON"):
            await asking.call("b", "json", bytes(200_000), binary=True)
        assert not serving._joiner._size_bytes, "nothing is kept that nobody will read"
        with pytest.raises(ValueError, match="at most"):
            await asking.call("b", "reverse", bytes(18 * 1024 * 1024), binary=True)
        a.publish_nowait(ask("a", "b", "reverse"), b"\x01\x00")
        await until(lambda: serving.malformed, "the malformed part")


async def test_silent_service_times_out_and_too_many_requests_are_busy(tmp_path, monkeypatch):
    monkeypatch.setattr(calls_module, "HANDLERS_MAX", 3)

    async with chain(tmp_path, "ab") as (a, b):
        asking, serving = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE)
        never = asyncio.Event()

        async def stuck(request):
            await never.wait()
            return request.payload

        serving.serve("stuck", stuck)
        results = await asyncio.gather(
            *(asking.call("b", "stuck", b"0", timeout=2) for _ in range(5)),
            return_exceptions=True,
        )
        assert [type(result) for result in results] == [CallTimeout] * 3 + [CallFailed] * 2
        assert {result.kind for result in results[3:]} == {"busy"}
        await serving.close()
        assert not any(serving._running.values())
        assert not asking._waiting


async def test_closing_before_a_service_has_started_leaves_no_unawaited_coroutine(tmp_path):
    async def later():
        return b"0"

    node = await start("a", tmp_path)
    calls = RpcEndpoint(node, SITE)
    answering = later()
    calls.serve("later", lambda request: answering)
    node.publish_nowait(ask("a", "a", "later"), b"0")
    node._turn.flush()
    await calls.close()
    assert inspect.getcoroutinestate(answering) == inspect.CORO_CLOSED
    await node.stop()


async def test_invalid_calls_are_rejected_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(calls_module, "WAITING_MAX", 0)

    node = await start("a", tmp_path)
    calls = RpcEndpoint(node, SITE)
    with pytest.raises(ValueError, match="JSON"):
        await calls.call("b", "echo", b"no json")
    with pytest.raises(Refused):
        await calls.call("b", "echo", b"0")
    with pytest.raises(ValueError, match="deadline"):
        await node.publish(ask("a", "b"), b"0", deadline_ms=0)
    await node.stop()


async def test_calls_in_the_name_of_another_device_are_ignored(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        await publish_from_all([a, b, c])
        serving = RpcEndpoint(c, SITE)
        received = []
        serving.serve("echo", lambda request: received.append(request) or b"0")
        await b.publish(ask("a", "c"), b"0")
        await b.publish(reply_topic(site=SITE, to="c", sender="a", call="1"), b"0")
        await until(lambda: serving.forged == 2, "both")
        assert received == []


@pytest.mark.slow
async def test_chunks_reach_one_device_unchanged_and_too_many_are_refused(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        await publish_from_all([a, b, c])
        at_b, at_c = Listener(b), Listener(c)
        topic = chunk_topic(site=SITE, to="c", sender="a", transfer="1")
        sent = [os.urandom(50_000) for _ in range(40)]
        for chunk in sent:
            a.publish_nowait(topic, chunk, deadline_ms=20_000)
        with pytest.raises(Refused, match="messages to c are unacknowledged"):
            a.publish_nowait(topic, bytes(100_000))
        await until(lambda: len(at_c.payloads(topic)) == 40, "all")
        assert sorted(at_c.payloads(topic)) == sorted(sent)
        assert at_b.payloads(topic) == []


@pytest.mark.slow
@needs_mosquitto
async def test_mqtt_clients_can_call_and_serve_at_the_addressed_device(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        await publish_from_all([a, b, c])
        RpcEndpoint(c, SITE).serve("echo", lambda request: request.payload)
        elsewhere = Listener(b)
        async with (
            mosquitto_sub(c, "-t", "flock/#", "-q", "1") as at_c,
            mosquitto_sub(a, "-t", "flock/v1/+/reply/#", "-q", "1") as at_a,
        ):
            await mosquitto_pub(a.port, "-t", ask("a", "c", call="7"), "-m", "[1]", "-q", "1")
            assert await lines(at_c, 1) == [ask("a", "c", call="7").encode() + b" [1]"]
            (reply,) = await lines(at_a, 1)
        topic, _, payload = reply.partition(b" ")
        assert topic.decode() == reply_topic(site=SITE, to="a", sender="c", call="7")
        assert json.loads(payload) == {"result": [1]}
        assert not [m for m in elsewhere.received if m.topic.startswith("flock/")]
