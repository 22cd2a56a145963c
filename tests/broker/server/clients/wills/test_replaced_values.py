"""Retained values that wills have replaced, although the wills' clients are connected."""

import asyncio
import time

import pytest

from flockmq_broker.mesh.events import ValueReplaced
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.server.clients.wills import replaced_values
from flockmq_broker.server.transport import byte_stream
from tests.broker.server.clients.harness import client, running
from tests.support.waiting import until

TOPIC = "pump/status"
WILL = (TOPIC, b"offline", 1, True)
EXPIRES_IN_60_S = b"\x02\0\0\0\x3c"


@pytest.fixture
def probes(monkeypatch):
    """Cut the acknowledgements of the clients' systems, and return the probes that were sent to them."""
    sent = []
    monkeypatch.setattr(replaced_values, "_FIRST_CHECK_S", 0.01)
    monkeypatch.setattr(replaced_values, "_CHECK_S", 0.01)
    monkeypatch.setattr(byte_stream, "acknowledged_ago_s", lambda _: float("inf"))
    monkeypatch.setattr(byte_stream, "probe", sent.append)
    return sent


async def replace(node, properties=b"", left_ms=None):
    """Let another device publish the client's will, later than the client was heard."""
    loop = asyncio.get_running_loop()
    last_seen_s = loop.time()
    await until(lambda: loop.time() > last_seen_s, "a later time")
    node.retained[TOPIC] = (b"offline", 1)
    former = RetainedEntry(0, 1, "self", b"online", 1, properties)
    expires_ns = None if left_ms is None else time.monotonic_ns() + left_ms * MS
    node.broker.on_replaced(ValueReplaced(TOPIC, b"offline", former, expires_ns))


async def test_value_is_restored_at_once_if_the_system_of_a_silent_client_answers() -> None:
    async with running() as node, client(node, "pump", will=WILL):
        await replace(node)
        await node.until(lambda: node.published)
        assert node.published == [(TOPIC, b"online", 1, True)]


@pytest.mark.slow
async def test_half_open_connection_restores_nothing(probes) -> None:
    async with running() as node:
        async with client(node, "pump", will=WILL) as pump:
            await replace(node)
            await replace(node)
            await until(lambda: len(probes) > 3, "a few looks")
            assert node.published == []
            await pump.quiet()
            await node.until(lambda: node.published)
            assert node.published == [(TOPIC, b"online", 1, True)]
            await replace(node)
        await node.until(lambda: len(node.published) > 1)
        assert node.published[1:] == [(TOPIC, b"offline", 1, True)], "the client's own will"


async def test_value_that_the_client_has_published_since_is_left_alone(probes) -> None:
    async with running() as node, client(node, "pump", will=WILL) as pump:
        await replace(node)
        node.retained[TOPIC] = (b"starting", 1)
        await pump.quiet()
        waiting = node.broker._router.wills._replaced_values._waiting
        await until(lambda: not waiting, "the end of the wait")
        assert node.published == []


async def test_value_that_a_will_has_deleted_is_restored() -> None:
    async with running() as node, client(node, "pump", will=(TOPIC, b"", 1, True)):
        former = RetainedEntry(0, 1, "self", b"online", 1)
        node.broker.on_replaced(ValueReplaced(TOPIC, b"", former, None))
        await node.until(lambda: node.published)
        assert node.published == [(TOPIC, b"online", 1, True)]


async def test_value_is_restored_once_the_node_has_room(probes) -> None:
    async with running() as node, client(node, "pump", will=WILL) as pump:
        await replace(node)
        node.refuse = 2
        await pump.quiet()
        await node.until(lambda: node.published)
        assert node.published == [(TOPIC, b"online", 1, True)]


@pytest.mark.slow
@pytest.mark.parametrize(("left_ms", "payload"), [(20_000, b"online"), (-1, b"")])
async def test_restored_value_keeps_the_rest_of_its_expiry(left_ms, payload) -> None:
    async with running() as node, client(node, "pump", will=WILL):
        await replace(node, EXPIRES_IN_60_S, left_ms)
        await node.until(lambda: node.published)
        assert node.published == [(TOPIC, payload, 1, True)]
        if payload:
            left_s = int.from_bytes(node.properties[TOPIC][1:], "big")
            assert 15 <= left_s <= 20
