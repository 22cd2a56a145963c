"""Clients find devices by mDNS on loopback: as a service, and by the name that they share."""

import contextlib
import socket
import uuid

import pytest
from zeroconf import DNSOutgoing, DNSQuestion, IPVersion, current_time_millis
from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from flockmq.device import Device
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_broker.services.discovery import client_names
from flockmq_broker.services.discovery.client_names import IN, PLAIN_TYPE, QUERY, A
from tests.broker.services.discovery.multicast import needs_multicast
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(client_names, "CHECK_S", 0.2)


@pytest.fixture
def name():
    return f"n{uuid.uuid4().hex[:12]}"  # others may test on this loopback at the same time


def device(directory, name, number):
    return Device(
        {
            "device": f"d{number}",
            "site": name,
            "state": str(directory / f"d{number}"),
            "broker": {"host": f"127.0.0.{number}", "port": 0},
            "discovery": {"mdns": True, "mqtt_name": f"{name}.local"},
        }
    )


def state(device):
    return device.report()["discovery"]["mqtt_name"]


@contextlib.asynccontextmanager
async def board():
    async with AsyncZeroconf(interfaces=["127.0.0.1"], ip_version=IPVersion.V4Only) as zeroconf:
        await zeroconf.zeroconf.async_wait_for_start()
        yield zeroconf


def resolve(board, host):
    """Ask for a name, and return the addresses that were heard so far."""
    question = DNSOutgoing(QUERY)
    question.add_question(DNSQuestion(host, A, IN))
    board.zeroconf.async_send(question)
    records = board.zeroconf.cache.get_all_by_details(host, A, IN)
    return {socket.inet_ntoa(r.address) for r in records if not r.is_expired(current_time_millis())}


@pytest.mark.slow
@needs_multicast
async def test_one_name_leads_to_any_living_device(tmp_path, name):
    host = f"{name}.local."
    async with board() as client, device(tmp_path, name, 2) as staying:
        async with device(tmp_path, name, 3) as leaving:
            await until(lambda: state(staying) == state(leaving) == host[:-1], "both answer")
            await until(lambda: "127.0.0.3" in resolve(client, host), "the second address")
            service = AsyncServiceInfo(PLAIN_TYPE, f"d3 at {name}.{PLAIN_TYPE}")
            assert await service.async_request(client.zeroconf, 60_000)
            assert service.parsed_addresses() == ["127.0.0.3"]
            assert service.port == leaving.node.port
        await until(lambda: resolve(client, host) == {"127.0.0.2"}, "the living one alone")


@pytest.mark.slow
@needs_multicast
@pytest.mark.parametrize("address", ["127.0.0.9", "127.0.0.2"], ids=["stranger", "own machine"])
async def test_name_of_a_machine_is_left_to_it(tmp_path, name, address):
    host = f"{name}.local."
    server = AsyncServiceInfo(
        "_ssh._tcp.local.",
        f"{name}._ssh._tcp.local.",
        22,
        server=host,
        parsed_addresses=[address],
    )
    async with board() as stranger:
        await (await stranger.async_register_service(server))
        async with device(tmp_path, name, 2) as own:
            await until(lambda: f"is taken by {address};" in state(own), "the reason")
            await (await stranger.async_unregister_service(server))
            await until(lambda: state(own) == host[:-1], "it takes the free name")


@pytest.mark.parametrize(
    ("discovery", "words"),
    [({"mqtt_name": "mqtt"}, "add mdns = true"), ({"mdns": True, "mqtt_name": "a.b"}, "one word")],
)
def test_name_that_cannot_be_announced_is_refused(discovery, words):
    with pytest.raises(ConfigError, match=words):
        load({"device": "a", "discovery": discovery})
