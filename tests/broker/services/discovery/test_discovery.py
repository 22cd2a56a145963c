"""mDNS announcements: which are accepted, and which address is used."""

import asyncio
import socket
import uuid
from types import SimpleNamespace

import ifaddr
import pytest
from zeroconf import DNSAddress, DNSCache, ServiceStateChange, current_time_millis
from zeroconf.asyncio import AsyncServiceInfo

from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery import mdns as discovery
from flockmq_broker.services.discovery.mdns import (
    AGAIN_S,
    RESOLVING_MAX,
    SERVICE_TYPE,
    Mdns,
    OwnService,
    own_addresses,
    pick_address,
    read_announcement,
)
from tests.broker.services.discovery.multicast import needs_multicast
from tests.support.waiting import until

OWN = OwnService("a", "town", 7, "127.0.0.1", 1883)
A, IN, UNIQUE = 1, 1, 0x8000
"""Numbers of DNS: a record's type and class, and that it replaces others."""
GOOD = {"site": "town", "device": "b", "protocol": str(PROTOCOL), "incarnation": "3"}


def read(changes=(), addresses=("127.0.0.1",), port=1884):
    return read_announcement(GOOD | dict(changes), list(addresses), port, OWN, ["127.0.0.1"])


async def test_listener_on_all_ipv6_addresses_is_announced_with_ipv4_addresses(monkeypatch):
    lan = SimpleNamespace(ips=[SimpleNamespace(is_IPv4=True, ip="192.0.2.7")])
    monkeypatch.setattr(ifaddr, "get_adapters", lambda: [lan])
    for host in ("0.0.0.0", "::"):
        assert await own_addresses(host) == ["192.0.2.7"]


def test_device_of_the_same_site_is_accepted():
    assert read() == Neighbour("b", "127.0.0.1", 1884)


@pytest.mark.parametrize("changes", [{"site": "elsewhere"}, {"device": "a"}])
def test_other_sites_and_own_announcements_are_ignored(changes):
    assert read(changes) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"site": None},
        {"site": ""},
        {"device": None},
        {"device": "B b"},
        {"device": "b" * 33},
        {"device": "../b"},
        {"protocol": str(PROTOCOL + 1)},
        {"protocol": None},
    ],
)
def test_malformed_announcements_are_rejected_with_the_reason(changes):
    with pytest.raises(ValueError, match="it"):
        read(changes)


@pytest.mark.parametrize(("addresses", "port"), [((), 1884), (("127.0.0.1",), 0), ((), None)])
def test_announcement_without_address_or_port_is_rejected(addresses, port):
    with pytest.raises(ValueError, match="no address or no port"):
        read(addresses=addresses, port=port)


def test_address_on_the_same_network_is_preferred():
    own = ["192.168.1.5", "172.17.0.1"]
    assert pick_address(["172.17.0.1", "10.0.0.7", "192.168.1.9"], own) == "192.168.1.9"
    assert pick_address(["10.0.0.7"], own) == "10.0.0.7"
    assert pick_address(["172.17.0.1"], own) == "172.17.0.1", "on the same machine"
    assert pick_address(["10.0.0.7"], []) == "10.0.0.7"


def test_new_address_counts_although_the_old_one_was_nearer():
    """For a second after the announcement, zeroconf has both."""
    name, server, now_ms = f"b.{SERVICE_TYPE}", "b.local.", current_time_millis()
    info = AsyncServiceInfo(SERVICE_TYPE, name, 1884, properties=GOOD, server=server)
    old, new = (
        DNSAddress(server, A, IN | UNIQUE, 120, socket.inet_aton(host), created=created_ms)
        for host, created_ms in (("192.0.2.4", now_ms - 60_000), ("192.0.2.77", now_ms))
    )
    cache, found = DNSCache(), []
    cache.async_add_records([info.dns_service(), info.dns_text(), old])
    cache.async_mark_unique_records_older_than_1s_to_expire({(server, A, IN)}, [new], now_ms)
    cache.async_add_records([new])
    mdns = Mdns(OWN, found.append, found.append)
    mdns._addresses = ["192.0.2.5"]
    zeroconf = SimpleNamespace(cache=cache)
    mdns._service_changed(zeroconf, SERVICE_TYPE, name, ServiceStateChange.Updated)
    assert found == [Neighbour("b", "192.0.2.77", 1884)]


async def test_queries_for_missing_addresses_are_limited(monkeypatch):
    waiting = []

    class Info:
        def __init__(self, service_type, name):
            self.name = name

        def load_from_cache(self, zeroconf, now_ms):
            return False

        async def async_request(self, zeroconf, timeout_ms):
            waiting.append(self.name)
            await asyncio.sleep(3600)

    monkeypatch.setattr(discovery, "AsyncServiceInfo", Info)

    async def scenario():
        found = []
        mdns = Mdns(OWN, found.append, found.append)
        for number in range(1000):
            name = f"x{number}.{SERVICE_TYPE}"
            mdns._service_changed(None, SERVICE_TYPE, name, ServiceStateChange.Added)
        await asyncio.sleep(0)
        assert len(waiting) == RESOLVING_MAX
        assert mdns.skipped == 1000 - RESOLVING_MAX
        for number in range(1000):
            name = f"x{number}.{SERVICE_TYPE}"
            mdns._service_changed(None, SERVICE_TYPE, name, ServiceStateChange.Removed)
        assert found == []
        for task in mdns._resolving.values():
            task.cancel()

    await scenario()


async def test_invalid_service_name_is_counted():
    mdns = Mdns(OWN, print, print)
    mdns._service_changed(None, SERVICE_TYPE, "x" * 300, ServiceStateChange.Added)
    assert mdns.malformed == 1


async def test_missing_multicast_is_reported_and_retried(monkeypatch):
    tried = []

    class Broken:
        def __init__(self, addresses):
            tried.append(addresses)
            raise OSError(19, "No such device")

    monkeypatch.setattr(discovery, "InterfaceZeroconf", Broken)
    monkeypatch.setattr(discovery, "AGAIN_S", 0.001)

    async def scenario():
        mdns = Mdns(OWN, print, print)
        task = asyncio.create_task(mdns.run())
        await until(lambda: len(tried) >= 3, "three attempts")
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return mdns.problem

    assert "No such device; list seeds instead" in await scenario()
    assert tried[0] == ["127.0.0.1"]


@pytest.mark.virtual_time
async def test_new_addresses_are_announced_as_soon_as_they_are_noticed(monkeypatch):
    started_s = []

    async def session(self):
        started_s.append(asyncio.get_running_loop().time())
        await self._wait_for_address_change()

    async def own_addresses(host):
        return [f"192.0.2.{len(started_s) + 1}"]

    monkeypatch.setattr(Mdns, "_session", session)
    monkeypatch.setattr(discovery, "own_addresses", own_addresses)

    task = asyncio.create_task(Mdns(OWN, print, print).run())
    await asyncio.sleep(AGAIN_S + 1)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert len(started_s) == 2


async def test_device_that_left_while_the_addresses_changed_is_lost(monkeypatch):
    """Its farewell came while no socket was open."""
    addresses, sessions, lost = [["127.0.0.1"]], [], []

    class Zeroconf:
        zeroconf = SimpleNamespace(generate_unregister_all_services=lambda: None)

        def __init__(self, **_):
            sessions.append(self)

        async def nothing(self, *_):
            pass

        async_register_service = async_close = nothing

    class Browser:
        def __init__(self, zeroconf, service_type, handlers):
            there = ["stays"] if len(sessions) > 1 else ["stays", "leaves"]
            for device in there:
                info = SimpleNamespace(
                    name=f"{device}.{SERVICE_TYPE}",
                    decoded_properties=GOOD | {"device": device},
                    parsed_addresses=lambda _: ["127.0.0.1"],
                    port=1883,
                )
                mdns._read(info)

        async def async_cancel(self):
            pass

    async def own_addresses(host):
        return addresses[-1]

    monkeypatch.setattr(discovery, "InterfaceZeroconf", list)
    monkeypatch.setattr(discovery, "AsyncZeroconf", Zeroconf)
    monkeypatch.setattr(discovery, "AsyncServiceBrowser", Browser)
    monkeypatch.setattr(discovery, "own_addresses", own_addresses)
    monkeypatch.setattr(discovery, "AGAIN_S", 0.001)
    mdns = Mdns(OWN, lambda _: None, lost.append)

    task = asyncio.create_task(mdns.run())
    await until(lambda: sessions, "the first sockets")
    addresses.append(["127.0.0.1", "127.0.0.2"])
    await until(lambda: lost, "the loss")
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert lost == ["leaves"]


@pytest.mark.slow
@needs_multicast
async def test_answer_that_waits_does_not_follow_the_goodbye(monkeypatch):
    """It would bring the device back for over an hour. mDNS delays answers by 20 ms or more."""
    site = f"town-{uuid.uuid4().hex[:12]}"  # others may test on this loopback at the same time
    events, announced, announce = [], {}, Mdns._announce

    async def note(self, zeroconf):
        info = await announce(self, zeroconf)
        announced[self._service.device] = zeroconf.zeroconf, info
        return info

    monkeypatch.setattr(Mdns, "_announce", note)

    async def scenario():
        def found(neighbour):
            events.append(f"found {neighbour.name}")

        def start(device, found=print, lost=print):
            service = OWN._replace(device=device, site=site)
            return asyncio.create_task(Mdns(service, found, lost).run())

        staying = start("stays", found, lambda device: events.append(f"lost {device}"))
        leaving = start("leaves")
        await until(lambda: "found leaves" in events, "its announcement")
        sockets, info = announced["leaves"]
        answer = sockets.generate_service_broadcast(info, ttl=4_000)
        asyncio.get_running_loop().call_later(0.05, sockets.async_send, answer)
        leaving.cancel()
        await asyncio.wait([leaving])
        last = start("last")  # heard after all that the other one has sent
        await until(lambda: "found last" in events, "the last announcement")
        for task in (staying, last):
            task.cancel()
        await asyncio.wait([staying, last])

    await scenario()
    assert [event for event in events if "leaves" in event][-1] == "lost leaves"
