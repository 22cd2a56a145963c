"""Calls that go straight over the link to a neighbour."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest

from flockmq_broker.base.errors import CallFailed, Unreachable
from flockmq_broker.base.multipart import BodyInvalid
from flockmq_broker.mesh.wire.frame import DIRECT, decode_link_message, encode_link_message
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.services.rpc.direct import decode_message, encode_message
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

SITE = "site"


@asynccontextmanager
async def neighbours(directory):
    """Devices `a` and `b`, which may send each other direct messages."""
    async with chain(directory, "ab") as (a, b):
        for one, other in ((a, b), (b, a)):
            await until(lambda one=one, other=other: one.links.is_direct(other.device), "a pong")
        yield a, b


@pytest.mark.parametrize("size", [0, 12_000, 200_000])
async def test_repeatable_call_passes_the_mesh_if_it_fits(tmp_path, size):
    """A larger one is divided, and goes through the mesh."""

    async with neighbours(tmp_path) as (a, b):
        asking, serving, seen = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE), Listener(b)

        async def later(request):
            await asyncio.sleep(0)
            return request.payload[::-1]

        serving.serve("now", lambda request: request.payload, binary=True)
        serving.serve("later", later, binary=True)
        body = os.urandom(size)
        for service, answer in (("now", body), ("later", body[::-1])):
            found = await asking.call("b", service, body, binary=True, repeatable=True)
            assert found == answer
        through_mesh = [m for m in seen.received if "/call/" in m.topic]
        assert bool(through_mesh) is (size > 64 * 1024)
        sent = a.statistics().mesh.peers[0].bytes_out
        assert sent > 2 * size


async def test_call_is_repeated_through_the_mesh_if_the_link_breaks(tmp_path):
    async with neighbours(tmp_path) as (a, b):
        asking, serving, served = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE), []

        async def stuck_once(request):
            served.append(request.direct)
            if len(served) == 1:
                await asyncio.Event().wait()
            return b"done"

        serving.serve("take", stuck_once, binary=True)
        calling = asyncio.ensure_future(
            asking.call("b", "take", b"1", binary=True, repeatable=True)
        )
        await until(lambda: served, "the first request")
        a.links.drop("b")
        assert await calling == b"done"
        assert served == [True, False]
        await serving.close()


@pytest.mark.slow
async def test_call_fails_as_soon_as_the_link_breaks_if_another_device_can_be_asked(tmp_path):
    async with neighbours(tmp_path) as (a, b):
        asking, serving, served = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE), []

        async def stuck(request):
            served.append(request)
            await asyncio.Event().wait()

        serving.serve("take", stuck, binary=True)
        calling = asyncio.ensure_future(
            asking.call("b", "take", b"1", binary=True, repeatable=True, reroute=False)
        )
        await until(lambda: served, "the request")
        a.links.drop("b")
        with pytest.raises(Unreachable, match="the link broke"):
            await calling
        assert len(served) == 1
        await serving.close()


@pytest.mark.parametrize("repeatable", [False, True])
async def test_program_may_have_calls_of_its_own_beside_those_of_its_device(tmp_path, repeatable):
    async with neighbours(tmp_path) as (a, b):
        calling = []
        for name in ("one", "two"):

            async def answer(request, name=name):
                await asyncio.sleep(0)
                return name.encode()

            RpcEndpoint(b, SITE).serve(name, answer, binary=True)
            asking = RpcEndpoint(a, SITE)
            calling.append(asking.call("b", name, b"", binary=True, repeatable=repeatable))
        assert await asyncio.gather(*calling) == [b"one", b"two"]


async def test_caller_learns_why_a_service_failed(tmp_path):
    async with neighbours(tmp_path) as (a, b):
        asking = RpcEndpoint(a, SITE)
        RpcEndpoint(b, SITE)
        with pytest.raises(CallFailed, match="no service missing"):
            await asking.call("b", "missing", b"", binary=True, repeatable=True)


async def test_damaged_messages_are_counted(tmp_path):
    async with neighbours(tmp_path) as (a, b):
        calls = RpcEndpoint(b, SITE)
        for message in (b"", b"\xff", encode_message("take", "1", bytes(5_000))[:-9]):
            assert a.links.send_direct("b", message)
        await until(lambda: calls.malformed == 3, "all of them")


@pytest.mark.parametrize(
    ("service", "call"), [("take", "a/b"), ("take", ""), ("a+", "1"), ("x" * 33, "1")]
)
def test_names_that_fit_no_topic_are_malformed(service, call):
    """A refusal is published on a topic with the call's id."""
    with pytest.raises(BodyInvalid):
        decode_message(encode_message(service, call, b""))


@pytest.mark.parametrize(
    ("service", "deadline_ms"), [("a/b", 1_000), ("take", 0), ("take", 600_001)]
)
async def test_caller_learns_that_a_name_or_deadline_is_invalid(tmp_path, service, deadline_ms):
    async with neighbours(tmp_path) as (a, b):
        calls = RpcEndpoint(a, SITE)
        RpcEndpoint(b, SITE)
        with pytest.raises(ValueError, match=r"valid|deadline"):
            await calls.call(
                "b", service, b"", timeout=deadline_ms / 1000, binary=True, repeatable=True
            )


async def test_large_body_arrives_although_it_would_fit_when_compressed(tmp_path):
    """Receivers decompress no more than the body of a bundle."""
    body = b"".join(os.urandom(1_000) + bytes(9_000) for _ in range(40))

    async with neighbours(tmp_path) as (a, b):
        asking, serving = RpcEndpoint(a, SITE), RpcEndpoint(b, SITE)
        serving.serve("echo", lambda request: request.payload, binary=True)
        serving.serve("give", lambda _: body, binary=True)
        for service, sent in (("echo", body), ("give", b"")):
            found = await asking.call("b", service, sent, binary=True, repeatable=True)
            assert found == body


async def test_link_that_has_swallowed_a_message_is_closed(tmp_path):
    """So the caller repeats the call instead of waiting until its deadline."""

    async with neighbours(tmp_path) as (a, _b):
        pipe = a.links._links["b"].pipe
        a.fault_switch.silence({"b"})
        a.links.link_frame("b", pipe, encode_link_message(DIRECT, b"lost"))
        a.fault_switch.restore()
        assert "b" not in a.links


@pytest.mark.parametrize("body", [b"", bytes(20_000), os.urandom(20_000)])
def test_message_is_compressed_where_that_helps(body):
    data = encode_message("take", "1-1", body)
    assert decode_message(data).body == body
    assert len(data) < 2_000 or len(data) > len(body)


def test_other_frames_are_no_direct_messages():
    frame = encode_link_message(DIRECT, b"abc")
    assert decode_link_message(frame) == (DIRECT, b"abc")
    for other in (b"", frame[:5], frame[:-1], frame[:-1] + b"d", frame[:5] + b"\1" + frame[6:]):
        assert decode_link_message(other) is None


async def test_device_at_a_hub_gets_no_direct_message(tmp_path):
    """Its name is not proven there; only the tags of bundles prove it."""

    async with neighbours(tmp_path) as (_a, b):
        found = []
        b.links.receive_direct(lambda *message: found.append(message))
        link = b.links._links["a"]
        b.links._links["a"] = link._replace(dialled_by=None)
        assert not b.links.is_direct("a")
        b.links.link_frame("a", link.pipe, encode_link_message(DIRECT, b"forged"))
        assert not found
