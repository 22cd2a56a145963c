"""Real devices that find each other, by mDNS on loopback and by seeds, and keep one graph."""

import asyncio
import contextlib
import socket
import threading
import uuid
from types import SimpleNamespace

import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    DiscoveryConfig,
    NeighbourConfig,
    TopologyConfig,
)
from flockmq_agent.fleet.network.part import NetworkPart
from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery import introduction, neighbourhood
from flockmq_broker.services.discovery.introduction import (
    DeviceAnswer,
    Introduction,
    IntroductionError,
)
from flockmq_broker.services.discovery.neighbourhood import Neighbourhood, NeighbourhoodSettings
from tests.broker.node.fleet import established, start
from tests.broker.services.discovery.multicast import needs_multicast
from tests.support.ports import closed_port
from tests.support.short_links import take_all_links_as_short
from tests.support.waiting import DEADLINE_S, until


def config(directory, name, *, site="town", neighbours=(), seeds=(), mdns=False, **topology):
    return Config(
        device=name,
        site=site,
        state=str(directory / f"{site}-{name}"),
        broker=BrokerConfig(port=0),
        topology=TopologyConfig(**topology),
        discovery=DiscoveryConfig(mdns=mdns, seeds=tuple(seeds)),
        neighbour=tuple(
            NeighbourConfig(name=n.node.device, host="127.0.0.1", port=n.node.port)
            for n in neighbours
        ),
    )


@contextlib.asynccontextmanager
async def running(configs):
    devices = []
    try:
        for each in configs:
            device = Device(each)
            await device.start()
            devices.append(device)
        yield devices
    finally:
        await asyncio.gather(*(device.stop() for device in devices))


def links(devices):
    return {tuple(sorted((d.node.device, peer))) for d in devices for peer in established(d.node)}


def ring(names):
    names = sorted(names)
    return {tuple(sorted(pair)) for pair in zip(names, [*names[1:], names[0]], strict=True)}


def whole(devices):
    parts = {d.node.device: {d.node.device} for d in devices}
    for a, b in links(devices):
        if a in parts and b in parts:
            union = parts[a] | parts[b]
            parts |= dict.fromkeys(union, union)
    return all(len(part) == len(devices) for part in parts.values())


def address(device):
    return f"127.0.0.1:{device.node.port}"


@pytest.mark.slow
@needs_multicast
async def test_five_devices_find_each_other_by_mdns_and_no_other_site(tmp_path):
    site = f"town-{uuid.uuid4().hex[:12]}"  # others may test on this loopback at the same time
    one, *four = (config(tmp_path, n, site=site, kind="ring", mdns=True) for n in "cabde")
    other = config(tmp_path, "f", site=f"{site}-x", kind="ring", mdns=True)
    async with running([*four, other]) as (*devices, foreign):
        async with running([one]) as [leaving]:
            everybody = [*devices, leaving]
            await until(lambda: links(everybody) >= ring("abcde"), "a ring")
            assert established(foreign.node) == set()
            report = devices[0].report()
            assert report["discovery"]["mdns"] == "on"
            assert report["known"].keys() == set("bcde")
            assert {known["from"] for known in report["known"].values()} == {"mdns"}
        await until(lambda: links(devices) >= ring("abde"), "a ring without it")
        await until(lambda: "c" not in devices[0].report()["known"], "its goodbye is heard")


@pytest.mark.slow
@needs_multicast
async def test_wireless_device_finds_an_uplink_and_a_spare_and_nobody_dials_it(
    tmp_path, monkeypatch
):
    take_all_links_as_short(monkeypatch)
    monkeypatch.setattr("flockmq_broker.mesh.tables.fleet_size.FLOODED_DEVICES_MAX", 0)
    site = f"town-{uuid.uuid4().hex[:12]}"
    configs = [config(tmp_path, n, site=site, mdns=True, wireless=n == "r") for n in "abcr"]
    async with running(configs) as (*wired, robot):

        def uses():
            return {each["use"] for each in robot.report()["links"]}

        await until(lambda: uses() == {"uplink", "spare"}, "an uplink and a spare")
        await until(
            lambda: all("r" in each.report()["known"] for each in wired), "its announcement"
        )
        assert not any(each.report()["known"]["r"]["dialled"] for each in wired)
        assert robot.report()["topology"]["wireless"]


@pytest.mark.slow
async def test_devices_that_know_a_seed_only_are_one_graph(tmp_path):
    async with running([config(tmp_path, "c", kind="ring")]) as [seed]:
        others = [config(tmp_path, name, seeds=[address(seed)]) for name in "abde"]
        async with running(others) as rest:
            devices = [seed, *rest]
            await until(lambda: whole(devices), "one graph")
            report = rest[0].report()
            assert report["known"]["c"]["from"] == "seed"
            assert report["discovery"]["seeds"] == {address(seed): "c"}
            rest[0].node.publish_nowait("t", b"x", qos=1, retained=True)
            await until(lambda: all(d.node.ingress.retained_matching("t") for d in devices), "news")


@pytest.mark.slow
async def test_seed_is_found_although_looking_its_name_up_takes_longer_than_a_question(
    tmp_path, monkeypatch
):
    """As it does where the first name server is off."""
    resolve, ask = socket.getaddrinfo, neighbourhood.identify_device
    questions_ended = threading.Semaphore(0)

    def resolve_slowly(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 - callers pass it by this name
        if host == "seed.example":
            if flags & socket.AI_NUMERICHOST:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            questions_ended.acquire(timeout=DEADLINE_S)
            host = "127.0.0.1"
        return resolve(host, port, family, type, proto, flags)

    async def ask_and_count(*arguments):
        try:
            return await ask(*arguments)
        finally:
            questions_ended.release()

    monkeypatch.setattr(socket, "getaddrinfo", resolve_slowly)
    monkeypatch.setattr(neighbourhood, "identify_device", ask_and_count)
    monkeypatch.setattr(introduction, "ASK_TIMEOUT_S", 0.5)
    monkeypatch.setattr(neighbourhood, "SEED_AGAIN_S", 0.2)
    async with running([config(tmp_path, "b", kind="ring")]) as [seed]:
        mine = config(tmp_path, "a", seeds=[f"seed.example:{seed.node.port}"])
        async with running([mine]) as [device]:
            await until(lambda: "b" in device.report()["known"], "the seed's device")


async def test_useless_seeds_are_reported(tmp_path):
    async def story(nobody):
        async with running([config(tmp_path, "x", site="elsewhere")]) as [foreign]:
            seeds = [address(foreign), nobody]
            async with running([config(tmp_path, "a", seeds=seeds)]) as [device]:
                heard = device._parts.require(NetworkPart).neighbourhood._seeds
                await until(lambda: len(heard) == 2, "answers")
                said = device.report()["discovery"]["seeds"]
                assert said[address(foreign)] == "x belongs to site elsewhere"
                assert "refused" in said[nobody]
                assert device.report()["known"] == {}
                assert established(device.node) == established(foreign.node) == set()

    with closed_port() as port:
        await story(f"127.0.0.1:{port}")


@pytest.mark.slow
async def test_named_devices_form_a_ring(tmp_path):
    async with running([config(tmp_path, name) for name in "bcd"]) as others:
        mine = config(tmp_path, "a", kind="ring", neighbours=others)
        async with running([mine]) as [device]:
            await until(lambda: established(device.node) == {"b", "d"}, "the two beside it")
            assert device.report()["topology"] == {"kind": "ring"}
            assert not device.report()["known"]["c"]["dialled"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_next_one_takes_the_place_of_one_that_does_not_answer(tmp_path, monkeypatch):
    monkeypatch.setattr(neighbourhood, "ON_MESH_S", 600)  # or d and e are dialled as a split part
    async with running([config(tmp_path, name) for name in "bcdef"]) as others:
        mine = config(tmp_path, "a", kind="ring", neighbours=others)
        async with running([mine]) as [device]:
            await until(lambda: established(device.node) == {"b", "f"}, "the two beside it")
            with monkeypatch.context() as patch:
                patch.setattr(device.node.links, "absent_s", lambda name: 50 * (name == "b"))
                device.node.fault_switch.silence({"b"})
                await until(
                    lambda: "c" in device._parts.require(NetworkPart).neighbourhood._dialled,
                    "another choice",
                )
            await until(lambda: established(device.node) == {"c", "f"}, "the next one")
            device.node.fault_switch.restore()
            await until(lambda: established(device.node) == {"b", "c", "f"}, "and the first")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_round_trips_of_those_without_a_link_are_measured(tmp_path):
    async with running([config(tmp_path, name) for name in "bcdefghij"]) as others:
        mine = config(tmp_path, "a", kind="nearest", neighbours=others)
        async with running([mine]) as [device]:
            await until(
                lambda: all(k["rtt_ms"] is not None for k in device.report()["known"].values()),
                "every round trip",
            )
            await until(lambda: 5 <= len(established(device.node)) < 9, "links to some")


async def test_announced_address_is_dialled_while_the_seed_does_not_answer(tmp_path, monkeypatch):
    """The device has got another address since."""
    answers = [DeviceAnswer(Introduction("b", "town", PROTOCOL), 1.0)]

    async def identify(*_):
        if answers:
            return answers.pop()
        raise IntroductionError("no flockmq device answers")

    monkeypatch.setattr(neighbourhood, "identify_device", identify)
    monkeypatch.setattr(neighbourhood, "SEED_CHECK_S", 0.01)
    monkeypatch.setattr(neighbourhood, "SEED_AGAIN_S", 0.01)

    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    node = await start("a", tmp_path)
    settings = NeighbourhoodSettings(site="town", kind="ring", seeds=[(host, port)])
    finding = Neighbourhood(node, settings, host)
    await finding.start()
    await until(lambda: "b" in finding.report()["known"], "the seed's device")
    announced = Neighbour("b", "localhost", port)
    finding._on_found(announced)
    await until(lambda: finding._dialled.get("b") == announced, "the announced address")
    await finding.stop()
    await node.stop()
    server.close()


async def test_announced_address_is_tried_while_the_configured_one_does_not_answer(
    tmp_path, monkeypatch
):
    """The whole network may have got other addresses."""
    monkeypatch.setattr(neighbourhood, "OTHER_ADDRESS_S", 0.1)

    async def scenario(port):
        async with running([config(tmp_path, "b", kind="ring")]) as [other]:
            node = await start("a", tmp_path)
            configured = Neighbour("b", "127.0.0.1", port)
            settings = NeighbourhoodSettings(site="town", kind="ring", configured=[configured])
            finding = Neighbourhood(node, settings, "127.0.0.1")
            await finding.start()
            finding._on_found(Neighbour("b", "127.0.0.1", other.node.port))
            await until(lambda: established(node) == {"b"}, "a link to the announced address")
            await finding.stop()
            await node.stop()

    with closed_port() as port:
        await scenario(port)


@pytest.mark.parametrize(
    ("steady", "is_late", "rtt_ms"), [(False, False, 300), (True, False, 2), (False, True, 2)]
)
def test_delay_of_a_steady_or_late_link_makes_no_device_seem_far(steady, is_late, rtt_ms):
    """Otherwise devices without a link would always seem nearer, and links would move without end."""
    node = SimpleNamespace(device="a", links=SimpleNamespace(has_constant_rate=lambda _: steady))
    configured = [Neighbour("b", "127.0.0.1", 1)]
    settings = NeighbourhoodSettings(site="town", kind="nearest", configured=configured)
    finding = Neighbourhood(node, settings, "127.0.0.1")
    finding._set_round_trip("b", 2)
    (entry,) = finding._book
    link = SimpleNamespace(rtt_ms=300, established=False, use="", is_overdue=False, is_late=is_late)
    assert finding._candidate(entry, {"b": link}).rtt_ms == rtt_ms


async def test_device_that_is_no_longer_announced_is_forgotten_unless_it_has_a_link(tmp_path):
    async with running([config(tmp_path, "b", kind="ring")]) as [other]:
        node = await start("a", tmp_path)
        finding = Neighbourhood(node, NeighbourhoodSettings(site="town", kind="ring"), "127.0.0.1")
        await finding.start()
        with closed_port() as port:
            finding._on_found(Neighbour("b", "127.0.0.1", other.node.port))
            finding._on_found(Neighbour("c", "127.0.0.1", port))
            await until(lambda: established(node) == {"b"}, "a link")
            finding._on_lost("b")
            finding._on_lost("c")
            await until(lambda: finding._book.get("c") is None, "that c is forgotten")
        assert finding._book.get("b") is not None
        await finding.stop()
        await node.stop()


def test_device_that_answers_mdns_again_no_longer_counts_as_away():
    """A rover knows more absent devices than it keeps dialling, and may meet any of them."""
    links = SimpleNamespace(dial_now=lambda _: None, absent_s=lambda _: neighbourhood.AWAY_S)
    settings = NeighbourhoodSettings(site="town", kind="nearest")
    finding = Neighbourhood(SimpleNamespace(device="a", links=links), settings, "127.0.0.1")
    finding._on_found(Neighbour("b", "127.0.0.1", 1))
    (entry,) = finding._book
    finding._candidate(entry, {})
    links.absent_s = lambda _: 0  # it is no longer dialled
    assert finding._candidate(entry, {}).away
    finding._on_found(entry.neighbour)
    assert not finding._candidate(entry, {}).away
