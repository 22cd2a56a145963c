"""The fleet's messages that wait for the rate limit of amqtt's port, or for a decision of its plugins."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from flockmq_broker.server.clients.amqtt_port.backlog import Backlog
from flockmq_broker.server.clients.amqtt_port.rules import ForwardingFilter, ForwardingRules
from flockmq_broker.storage.delivery_log.entry import LogEntry
from tests.broker.node.fleet import start

pytestmark = pytest.mark.virtual_time

OUT = [
    ForwardingFilter("kept", 0, keep_s=60),
    ForwardingFilter("low", 0),
    ForwardingFilter("t/#", 2),
]


class Port:
    """Passes messages through a backlog. `got` has the payloads that have crossed, and `times_s` when."""

    def __init__(self, router, messages_s):
        self.router, self.got, self.times_s = router, [], []
        self.rules = ForwardingRules(None, OUT, is_public=False, has_user=False)
        self.backlog = Backlog(router, self.rules, "amqtt", messages_s)
        self._began_s = asyncio.get_running_loop().time()

    def offer(self, topic, payload, qos=0, *, retained=False, is_decided=True):
        rule = self.rules.rule(topic) if is_decided else None
        entry = LogEntry(0, 0, b"", topic, payload, qos, "b", 1, retained, 0, b"")
        admitted = self.backlog.admit(topic, qos, rule, retained=retained)
        if admitted is True:
            self.deliver(entry, rule)
        elif admitted is not False:
            self.router.log.append([admitted], entry)
            self.router.ingress.request_flush()

    def deliver(self, entry, _):
        self.got.append(entry.payload)
        self.times_s.append(round(asyncio.get_running_loop().time() - self._began_s, 1))


@asynccontextmanager
async def port_with(folder, messages_s):
    node = await start("a", folder)
    port = Port(node.clients.router, messages_s)
    tasks = [asyncio.create_task(port.backlog.drain(r, port.deliver)) for r in port.backlog.cursors]
    try:
        yield port
    finally:
        for task in tasks:
            task.cancel()
        await node.stop()


@pytest.mark.parametrize(
    ("messages_s", "times_s"),
    [(2, [0, 0, 0.5, 1]), (0.5, [0, 2, 4, 6]), (None, [0, 0, 0, 0])],
)
@pytest.mark.parametrize(("topic", "qos"), [("t", 1), ("kept", 0)])
async def test_burst_of_a_second_crosses_at_once_and_the_rest_at_the_rate(
    tmp_path, messages_s, times_s, topic, qos
):
    async with port_with(tmp_path, messages_s) as port:
        for payload in b"1", b"2", b"3", b"4":
            port.offer(topic, payload, qos)
        assert bool(port.backlog) == bool(messages_s)
        await asyncio.sleep(7)
        assert (port.got, port.times_s) == ([b"1", b"2", b"3", b"4"], times_s)
        assert not port.backlog


@pytest.mark.parametrize(
    ("topic", "qos", "is_decided"), [("t", 0, True), ("low", 1, True), ("t", 0, False)]
)
async def test_message_that_crosses_at_qos_0_is_dropped_above_the_rate(
    tmp_path, topic, qos, is_decided
):
    async with port_with(tmp_path, 1) as port:
        for payload in b"1", b"2":
            port.offer(topic, payload, qos, is_decided=is_decided)
        await asyncio.sleep(3)
        assert port.got == [b"1"]


async def test_message_does_not_overtake_one_that_waits_for_the_plugins(tmp_path):
    async with port_with(tmp_path, None) as port:
        port.offer("closed", b"never", is_decided=False)
        port.offer("t/a", b"1", is_decided=False)
        port.offer("t/a", b"2")
        port.offer("t/b", b"other")
        await asyncio.sleep(0.1)
        port.offer("t/b", b"waits", is_decided=False)
        port.offer("t/a", b"3")
        await asyncio.sleep(0.1)
        assert port.got == [b"other", b"1", b"2", b"3", b"waits"]


async def test_value_at_qos_0_follows_a_waiting_one_and_is_not_dropped(tmp_path):
    async with port_with(tmp_path, 1) as port:
        for payload, qos in (b"1", 1), (b"2", 1), (b"3", 0):
            port.offer("t/a", payload, qos, retained=True)
        port.offer("t/b", b"4", 1)
        for wait_s, is_waiting in (1.5, True), (1, False):
            await asyncio.sleep(wait_s)
            assert port.backlog.has_value("t/a") == is_waiting
            assert not port.backlog.has_value("t/b")
        assert port.got == [b"1", b"2", b"3"]
