"""Datagrams between whole devices that are not neighbours, over real sockets."""

import io

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.base.errors import NotAdmitted
from flockmq_broker.security.identity.member import Role
from flockmq_broker.services.datagrams.keys import fetch_keys
from flockmq_broker.services.datagrams.sockets import DatagramSocket, addresses_towards
from tests.agent.fleet.interest.devices import Site, why_not
from tests.broker.node.command_topics import TOPIC
from tests.support.short_links import take_all_links_as_short
from tests.support.waiting import until


@pytest.fixture
async def site(tmp_path):
    site = Site(tmp_path)
    async with site.stack:
        yield site


async def row(site, **tls_by_name):
    relay = await site.start("relay")
    camera, robot = [
        await site.start(name, relay.node.link_port, **tls_by_name.get(name, {}))
        for name in ("camera", "robot")
    ]
    site.command(camera)
    return camera, relay, robot, await site.motor(robot)


async def more(got):
    count = len(got)
    await until(lambda: len(got) > count + 5, "further commands")


def shown(device):
    out = io.StringIO()
    render(msgspec.convert(device.report(), DeviceReport), Console(file=out, width=300))
    return out.getvalue()


@pytest.mark.long
@pytest.mark.event_loop("uvloop")
async def test_commands_come_once_go_on_without_the_relay_and_obey_the_owner_of_their_topic(site):
    _, relay, robot, got = await row(site)
    await until(lambda: "datagrams from: camera" in shown(robot), "datagrams")
    await more(got)
    await relay.stop()
    await more(got)
    assert got == sorted(set(got))
    robot.node.leased_topics.own(TOPIC, is_exclusive=True)
    got.clear()
    await until(lambda: robot.node.leased_topics.other_writers(TOPIC), "the refusal")
    assert got == []


@pytest.mark.long
async def test_origin_that_has_restarted_gives_new_keys(site):
    camera, relay, robot, _ = await row(site)
    await until(lambda: not why_not(robot), "datagrams")
    await camera.stop()
    await until(lambda: why_not(robot), "silence")
    await site.start("camera", relay.node.link_port)
    await until(lambda: not why_not(robot), "datagrams again")


@pytest.mark.slow
@pytest.mark.parametrize("revoked", ["camera", "robot"])
async def test_revocation_that_only_the_other_end_knows_stops_datagrams(site, revoked):
    camera, relay, robot, _ = await row(site)
    await until(lambda: not why_not(robot), "datagrams")
    await relay.stop()
    other = robot if revoked == "camera" else camera
    other.node.clients.listeners._trust.adopt_revocations(site.identities.revoke(revoked))
    await until(lambda: why_not(robot), "the end of the datagrams")


@pytest.mark.long
async def test_blocked_udp_leaves_the_links_and_is_shown(site, monkeypatch):
    monkeypatch.setattr(DatagramSocket, "send", lambda *_: None)
    camera, _, robot, got = await row(site)
    text = f"only TCP from camera: UDP port {camera.node.link_port} of 127.0.0.1 does not answer"
    await until(lambda: text in shown(robot), "the reason")
    await more(got)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("padded", ["camera", "robot"])
async def test_device_with_padded_links_has_no_channel(site, padded):
    camera, _, robot, got = await row(site, **{padded: {"steady_kbit_s": 400}})
    await until(lambda: "links are padded" in why_not(robot), "the reason")
    await more(got)
    assert not camera.node.datagrams.sender.receivers


@pytest.mark.slow
@pytest.mark.event_loop("asyncio", "uvloop")
async def test_only_valid_devices_get_keys_and_only_from_the_device_that_they_mean(site):
    identities, camera = site.identities, await site.start("camera")
    place = "127.0.0.1", camera.node.link_port
    identities.join("viewer", Role.VIEWER)
    identities.join("operator", Role.OPERATOR)
    camera.node.clients.listeners._trust.adopt_revocations(identities.revoke("relay"))
    for name in ("viewer", "operator", "relay"):
        with pytest.raises(ConnectionError):
            await fetch_keys(identities.trust(name), "camera", *place)
    assert not camera.node.datagrams.sender.receivers
    with pytest.raises(NotAdmitted, match="expected device other"):
        await fetch_keys(identities.trust("robot"), "other", *place)
    channel, _ = await fetch_keys(identities.trust("robot"), "camera", *place)
    assert list(camera.node.datagrams.sender.receivers) == [channel.number]


def test_own_address_follows_from_the_route_to_a_neighbour():
    assert addresses_towards(["127.0.0.1:8883", "127.0.0.1", "127.0.0.1"]) == ["127.0.0.1"]


@pytest.mark.slow
async def test_status_shows_uplink_and_spare_at_both_ends(site, monkeypatch):
    take_all_links_as_short(monkeypatch)
    relay = await site.start("relay")
    camera = await site.start("camera", relay.node.link_port)
    robot = await site.start_leaf("robot", relay, camera)
    await until(lambda: "up, uplink" in shown(robot) and "up, spare" in shown(robot), "its links")
    await until(lambda: "up, its spare" in shown(relay) + shown(camera), "the other end")
