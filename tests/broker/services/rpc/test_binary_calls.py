"""Calls of a device whose network is played by the test, most of them binary."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from flockmq_broker.base import multipart
from flockmq_broker.base.errors import CallFailed, CallTimeout, Refused, Unreachable
from flockmq_broker.base.multipart import divide
from flockmq_broker.mesh.events import UndeliveredMessage
from flockmq_broker.services.rpc import calls as calls_module
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.topics.topic_names import call_topic, reply_topic
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

SITE = "site"


class Node:
    """The node of device `a`, with room for some messages."""

    device = "a"
    incarnation = 1
    has_stopped = False

    def __init__(self, room=1_000):
        self.callers = {}
        self.links = self
        self.room = room
        self.sent = []
        self.refused = 0

    def subscribe(self, on_messages, prefixes=()):
        self._on_messages = on_messages

    def watch_undelivered(self, on_undelivered):
        self.on_undelivered = on_undelivered

    def watch_links(self, on_link):
        self.on_link = on_link

    def receive_direct(self, on_direct):
        self.on_direct = on_direct

    def is_direct(self, peer):
        return False

    def publish_nowait(self, topic, payload, **_):
        if len(self.sent) >= self.room:
            self.refused += 1
            raise Refused("no room")
        self.sent.append((topic, payload))

    def deliver(self, topic, payload):
        """Deliver a message from device `b`."""
        message = SimpleNamespace(topic=topic, payload=payload, origin="b", rebuild=False)
        self._on_messages([message])


def request(call="1-1", service="take"):
    return call_topic(site=SITE, to="a", service=service, sender="b", call=call)


async def test_request_and_answer_with_the_same_id_are_kept_apart():
    node, got = Node(), []
    calls = RpcEndpoint(node, SITE)
    calls.serve("take", lambda asked: got.append(asked.payload) or b"", binary=True)
    calling = asyncio.ensure_future(calls.call("b", "give", b"", binary=True))
    await asyncio.sleep(0)
    call = node.sent[0][0].rpartition("/")[2]
    reply = reply_topic(site=SITE, to="a", sender="b", call=call)
    asked, answered = os.urandom(100_000), os.urandom(100_000)
    for one, other in zip(divide(asked), divide(answered), strict=True):
        node.deliver(request(call), one)
        node.deliver(reply, other)
    assert got == [asked]
    assert await calling == answered


async def test_rest_of_a_request_is_not_sent_to_a_device_that_cannot_be_reached():
    node = Node(room=1)
    calling = asyncio.ensure_future(
        RpcEndpoint(node, SITE).call("b", "take", bytes(200_000), binary=True)
    )
    await until(lambda: node.refused, "a part without room")
    node.on_undelivered(UndeliveredMessage("b", node.sent[0][0], 0, "unreachable"))
    before = node.refused
    with pytest.raises(Unreachable):
        await calling
    assert node.refused <= before + 1


async def test_caller_that_needs_no_reason_waits_only_until_the_deadline():
    calls = RpcEndpoint(Node(), SITE)
    patient, other = (
        asyncio.ensure_future(calls.call("b", "take", b"1", timeout=0.01, grace_s=grace_s))
        for grace_s in (60.0, 0.0)
    )
    with pytest.raises(CallTimeout):
        await other
    assert not patient.done()
    patient.cancel()


async def test_incomplete_body_is_dropped_even_if_no_other_comes(monkeypatch):
    for module in (multipart, calls_module):
        monkeypatch.setattr(module, "JOINING_S_MAX", 0.2, raising=False)

    node = Node()
    calls = RpcEndpoint(node, SITE)
    calls.serve("take", lambda _: b"", binary=True)
    node.deliver(request(), divide(bytes(200_000))[0])
    assert calls._joiner._bodies
    await until(lambda: not calls._joiner._bodies, "an empty joiner")
    await calls.close()


async def test_busy_service_leaves_the_others_free():
    node = Node()
    calls = RpcEndpoint(node, SITE)

    async def stuck(_):
        await asyncio.Event().wait()

    calls.serve("take", stuck)
    calls.serve("other", lambda asked: asked.payload)
    for number in range(100):
        node.deliver(request(str(number)), b"1")
    assert b"busy" in node.sent[-1][1]
    node.deliver(request(service="other"), b"1")
    assert node.sent[-1][1] == b'{"result":1}'
    await calls.close()


@pytest.mark.parametrize("binary", [True, False])
async def test_answer_in_another_form_is_a_failure(binary):
    node = Node()
    calling = asyncio.ensure_future(RpcEndpoint(node, SITE).call("b", "give", b"1", binary=binary))
    await asyncio.sleep(0)
    call = node.sent[0][0].rpartition("/")[2]
    reply = reply_topic(site=SITE, to="a", sender="b", call=call)
    node.deliver(reply, b'{"result": 1}' if binary else divide(b"1")[0])
    with pytest.raises(CallFailed, match="binary"):
        await calling


async def test_service_that_does_not_answer_only_takes_messages():
    node, got = Node(), []
    calls = RpcEndpoint(node, SITE)
    calls.serve("take", lambda asked: got.append(asked.payload) or b"", binary=True, answers=False)
    calls.tell("b", "take", b"21.5", deadline_ms=1_000)
    ((topic, part),) = node.sent
    assert topic.startswith(f"flock/v1/{SITE}/call/b/take/a/")
    node.deliver(request(), part)
    assert got == [b"21.5"]
    assert len(node.sent) == 1
