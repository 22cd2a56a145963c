"""Back pressure between a gateway and the backbone, in both directions."""

import socket
from contextlib import asynccontextmanager

import pytest

from flockmq.features.sites.gateway.rate_limit import BYTES_MAX
from flockmq.features.sites.part import SitesPart
from flockmq_broker.mqtt.packet_connection import UNSENT_HIGH_BYTES
from tests.broker.optional.bridge.brokers import Habits, HostedBroker
from tests.features.sites.fleets import obstacle, site
from tests.support.waiting import until


@asynccontextmanager
async def gateway_of(directory, name, broker):
    """Run a site of one device; yield the device and its connection to the backbone."""
    async with site(directory, name, ["gateway"], port=broker.port) as devices:
        connection = devices["gateway"]._parts.require(SitesPart)._backbone
        await until(lambda: connection.statistics().state == "active", "the gateway")
        yield devices["gateway"], connection


@pytest.mark.slow
async def test_gateway_sends_more_as_soon_as_its_buffer_has_drained(tmp_path, monkeypatch):
    """Runs on real time, since a small send buffer drains at the pace of the kernel's delayed ACKs."""
    async with (
        HostedBroker(Habits(mqtt5=False)) as broker,
        gateway_of(tmp_path, "north", broker) as (north, connection),
        gateway_of(tmp_path, "south", broker) as (south, _),
    ):
        south._parts.require(SitesPart).watch("north", lambda _: None)
        await until(lambda: connection._gateway.exporter.subscribers, "the south's interest")
        client, refilled = connection._client, []
        resume_writing = client.resume_writing

        def note_refill():
            before = connection._sent
            resume_writing()
            refilled.append(connection._sent > before)

        monkeypatch.setattr(client, "resume_writing", note_refill)
        sending = client._transport.get_extra_info("socket")
        sending.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
        for writer in broker._connections:
            writer.transport.pause_reading()
        topics = {f"flock/v1/north/obstacle/gateway/o-{number}" for number in range(400)}
        for topic in topics:
            north.node.publish_nowait(topic, obstacle().ljust(1_000))
        await until(lambda: client.unsent_bytes > UNSENT_HIGH_BYTES, "a full buffer")
        for writer in broker._connections:
            writer.transport.resume_reading()
        await until(lambda: topics <= {topic for topic, *_ in broker.accepted}, "all obstacles")
        assert any(refilled)


@pytest.mark.virtual_time
async def test_gateway_stops_reading_during_a_flood_and_then_continues(tmp_path):
    async with (
        HostedBroker(Habits(mqtt5=False)) as broker,
        gateway_of(tmp_path, "south", broker) as (south, connection),
    ):
        south._parts.require(SitesPart).watch("north", lambda _: None)
        await until(
            lambda: any("flock/v1/north/#" in filters for filters in broker._connections.values()),
            "the subscription",
        )
        transport, before = connection._client._transport, connection._received
        flood = 8 * BYTES_MAX // 10_000
        for number in range(flood):
            broker.publish(f"flock/v1/north/count/n-1/c-{number}", bytes(10_000))
        await until(lambda: not transport.is_reading(), "the pause")
        assert connection._received < before + flood
        await until(lambda: connection._received >= before + flood, "the whole flood")
        assert not transport.is_closing()
