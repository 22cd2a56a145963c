"""Who speaks for other sites in a mesh, and for how long."""

import asyncio
import time
from types import SimpleNamespace

import pytest

import flockmq
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from flockmq_broker.node import site_filter
from flockmq_broker.node.site_filter import SiteFilter, find_gateways, is_announcement_due
from flockmq_broker.server.links.link import Neighbour
from sim.network import Network
from tests.features.sites.fleets import site
from tests.support.waiting import until

HOUR_MS = 3_600_000
WANTED = "flock/v1/south/wanted/g"
CLOSED_PORT = 9
"""The gateway does not need its broker here."""


def found(network):
    """The gateways that each device knows."""
    return {
        name: find_gateways(mesh.retained, mesh.clock(network.now_ns))
        for name, device in network.devices.items()
        if (mesh := device.mesh) is not None
    }


def closed_for(network, hours, *names):
    """Switch all devices off, and some of them on again later."""
    for name, device in network.devices.items():
        if device.mesh is not None:
            network.kill(name)
    network.run(hours * HOUR_MS)
    for name in names:
        network.restart(name)
    network.run(5_000)


def test_mesh_has_a_border_until_its_gateways_have_been_away_for_a_day():
    network = Network("abg", [("a", "b"), ("b", "g")])
    network.run(1_000)

    def say():
        network.publish("g", WANTED, b'{"filters":[],"joins":true}', qos=1, retained=True)
        network.run(1_000)

    say()
    joined = {"south": {"g"}}
    assert found(network) == {"a": joined, "b": joined, "g": joined}
    closed_for(network, 14, "a", "b")
    assert found(network) == {"a": joined, "b": joined}, "a site that is closed at night"
    closed_for(network, 11, "a", "b")
    assert found(network) == {"a": {}, "b": {}}
    network.restart("g")
    network.run(5_000)
    mesh = network.devices["g"].running
    assert is_announcement_due(mesh.retained.get(WANTED).clock, mesh.clock(network.now_ns))
    say()
    assert found(network) == {"a": joined, "b": joined, "g": joined}
    network.publish("g", WANTED, b"", qos=1, retained=True)
    network.run(1_000)
    assert found(network) == {"a": {}, "b": {}, "g": {}}, "it is no gateway any more"


def test_invalid_words_make_no_gateway():
    network = Network("a", [])
    for number, payload in enumerate((b"{", b"[]", b'{"joins":1}', b"\xff", b"[" * 5_000, b"{}")):
        network.publish("a", f"flock/v1/south/wanted/a-{number}", payload, qos=1, retained=True)
    network.publish("a", "flock/v1/south/wanted/a/b", b'{"joins":true}', qos=1, retained=True)
    assert found(network) == {"a": {}}


async def test_broker_with_many_topics_looks_less_often(monkeypatch):
    pauses = []

    def clock():
        until_s = time.thread_time() + 0.01
        while time.thread_time() < until_s:
            pass
        return 0

    async def sleep(delay_s):
        pauses.append(delay_s)
        raise asyncio.CancelledError

    monkeypatch.setattr(asyncio, "sleep", sleep)
    with pytest.raises(asyncio.CancelledError):
        await SiteFilter(RetainedMap(), SimpleNamespace(site=""), clock, print, float).run()
    assert pauses[0] >= 10


@pytest.mark.slow
async def test_broker_and_its_programs_hear_only_the_own_site(tmp_path, monkeypatch):
    """As devices do; once the mesh has no gateway, they get again what programs have published."""
    monkeypatch.setattr(site_filter, "POLL_S", 0.05)
    false, own = "flock/v1/north/count/x/cars", "flock/v1/south/count/x/cars"

    async with flockmq.Node("node", port=0) as node:
        stream, got = node.messages("#"), []

        async def next_one():
            message = await anext(stream)
            got.append((message.topic, message.payload))
            return got[-1]

        await node.publish(false, b"1", retain=True)
        await next_one()
        async with site(tmp_path, "south", ["s-1"], port=CLOSED_PORT) as south:
            device = south["s-1"].node
            device.dial(Neighbour("node", "127.0.0.1", node.port))
            await until(lambda: node.clients.site == "south", "word of the gateway")
            while await next_one() != (false, b""):
                pass
            got.clear()
            await device.publish(false, b"2", retained=True)
            await node.publish(false, b"3", retain=True)
            await device.publish(own, b"4", retained=True)
            while await next_one() != (own, b"4"):
                pass
            assert false not in dict(got)
            assert false not in {topic for topic, _, _ in node.ingress.retained_matching("#")}
            monkeypatch.setattr(site_filter, "VALID_MS", 0)
            while await next_one() != (false, b"3"):
                pass
