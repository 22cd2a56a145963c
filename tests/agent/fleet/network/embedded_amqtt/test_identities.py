"""Certificates and users mean the same at both ports."""

import asyncio
import time

import pytest
from amqtt.plugins.base import BaseAuthPlugin

from flockmq import Device
from flockmq_broker.security.identity.member import Role
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    device_with,
    port_of,
    problems_of,
    publish,
)
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.support.program import output_of
from tests.support.waiting import until

READING = "flock/v1/home/sensor/a/temperature"
FORGED = "model/speed", "setting/speed-limit", "obstacle/camera/person-1", "revocation/fleet"
PASSWORD = b"correct horse battery"


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path / "fleet", now_ms=time.time_ns() // 10**6)


def member_device(folder, fleet, authorities=None, **table):
    identity = fleet.join("a")
    listener = {"ssl": True, "cafile": str(authorities or fleet.authority / "ca.pem")}
    listener |= {"certfile": str(identity / "own.pem"), "keyfile": str(identity / "own.key")}
    tls = {"identity": identity, "host": "127.0.0.1", "port": 0}
    return device_with(folder, text=configured(tls=listener), amqtt=table, tls=tls)


def as_member(device, fleet, name, role=Role.VIEWER, topic_filter=None):
    tls = client_context(fleet, name, role)
    tls.check_hostname = False
    return client_at(device, topic_filter, port=port_of(device, "tls"), tls=tls, client_id=name)


async def is_refused(login):
    try:
        async with login:
            return False
    except PermissionError:
        return True


@pytest.mark.slow
async def test_certificate_keeps_its_role_and_a_revoked_one_is_refused(tmp_path, fleet):
    async with member_device(tmp_path, fleet) as device, client_at(device, "t") as watcher:
        async with (
            as_member(device, fleet, "viewer") as viewer,
            as_member(device, fleet, "olga", Role.OPERATOR) as operator,
        ):
            viewer.send(publish(READING, b"{}", 1), publish("t", b"viewer", 1, packet_id=2))
            await until(lambda: viewer.acknowledged == 2, "the acknowledgements")
            operator.send(publish("t", b"operator"))
            await until(lambda: watcher.got, "the operator's message")
            assert watcher.payloads("t") == [b"operator"]
            assert device.node.clients.counters.forbidden == 2
            device.node.clients.admission.trust.adopt_revocations(fleet.revoke("viewer"))
            device.node.clients.recheck_certificates()
            await until(viewer.reader.at_eof, "the end of the viewer's connection")
        assert await is_refused(as_member(device, fleet, "viewer"))
        assert device.node.clients.admission.trust.statistics().refused == {"revoked": 1}


@pytest.mark.slow
async def test_other_authority_of_a_listener_cannot_issue_a_role(tmp_path, fleet):
    other = FleetIdentities(tmp_path / "other", now_ms=fleet.now_ms)
    both = tmp_path / "both.pem"
    both.write_bytes(b"".join((each.authority / "ca.pem").read_bytes() for each in (other, fleet)))
    other.join("olga", Role.OPERATOR)
    other.authority = fleet.authority  # for verifying the listener
    async with (
        member_device(tmp_path, fleet, both) as device,
        as_member(device, other, "olga", Role.OPERATOR),
    ):
        assert [each.who for each in device.node.clients.list_clients()] == [
            "a client at amqtt's port"
        ]


@pytest.mark.slow
async def test_neighbour_links_at_a_listener_with_the_fleets_certificates(tmp_path, fleet):
    async with member_device(tmp_path, fleet) as a:
        near = [{"name": "a", "host": "127.0.0.1", "port": port_of(a, "tls")}]
        tls = {"identity": fleet.join("b"), "host": "127.0.0.1", "port": 0}
        async with device_with(tmp_path, "b", tls=tls, neighbour=near) as b:
            await b.linked("a")


@pytest.mark.slow
@pytest.mark.parametrize("is_secured", [True, False])
async def test_narrow_in_lets_nobody_forge_the_fleets_messages(tmp_path, fleet, is_secured):
    table = {"in": [{"filter": "home/#"}]}
    made = (
        member_device(tmp_path, fleet, **table)
        if is_secured
        else device_with(tmp_path, amqtt=table)
    )
    async with made as device, client_at(device, "#") as live, client_at(device) as forger:
        forger.send(*(publish(f"flock/v1/home/{each}", b"mine", retain=True) for each in FORGED))
        forger.send(publish("private", b"last", retain=True))
        await until(lambda: live.payloads("private"), "the private message")
        async with client_at(device, "#") as late:
            await until(lambda: late.payloads("private"), "the private value")
    assert b"mine" not in [each[1] for each in live.got + late.got]


@pytest.mark.virtual_time
async def test_logins_that_plugins_refuse_are_reported_like_others(tmp_path):
    text = configured({ANONYMOUS: {"allow_anonymous": False}})
    async with device_with(tmp_path, text=text) as device:
        for _ in range(3):
            assert await is_refused(client_at(device))
        await until(lambda: "clients_logins_refused" in problems_of(device), "the problem")
        assert device.node.clients.counters.logins_refused == 3


async def users_with_viewer_anna(folder):
    add = "user", "add", "anna", "--role", "viewer", "--file", folder / "users"
    await asyncio.to_thread(output_of, *add, given=f"{PASSWORD.decode()}\n")
    return {"file": folder / "users"}


@pytest.mark.virtual_time
@pytest.mark.usefixtures("quick_hashes")
@pytest.mark.parametrize("keys", [{}, {"guarded": False}, {"guarded": True}], ids=str)
async def test_users_apply_at_amqtts_port(tmp_path, keys):
    tables = {"device": "a", "state": tmp_path / "a", "broker": {"port": 0}}
    tables |= {"users": await users_with_viewer_anna(tmp_path), "amqtt": {"port": 0, **keys}}
    async with Device(tables) as device:
        assert await is_refused(client_at(device))
        assert await is_refused(client_at(device, username="anna", password=b"no"))
        assert await is_refused(client_at(device, username="nobody"))
        async with client_at(device, "t", username="anna", password=PASSWORD) as anna:
            anna.send(publish("t", b"1"))
            await device.publish("t", b"2", qos=1)
            await asyncio.sleep(3)
            assert anna.payloads("t") == [b"2"]
            await asyncio.to_thread(
                output_of, "user", "remove", "anna", "--file", tmp_path / "users"
            )
            await until(anna.reader.at_eof, "the removed user's disconnection")


class BertAndSensors(BaseAuthPlugin):
    """Admits one user by password, and some clients by their id alone."""

    async def authenticate(self, *, session):
        is_bert = (session.username, session.password) == ("bert", "secret")
        return is_bert or session.client_id.startswith("sensor")


@pytest.mark.virtual_time
@pytest.mark.usefixtures("quick_hashes")
@pytest.mark.parametrize("is_guarded", [False, True])
async def test_password_of_amqtts_plugin_is_a_login_but_a_client_id_is_not(tmp_path, is_guarded):
    text, users = (
        configured({f"{__name__}.BertAndSensors": {}}),
        await users_with_viewer_anna(tmp_path),
    )
    async with device_with(
        tmp_path, text=text, amqtt={"guarded": is_guarded}, users=users
    ) as device:
        assert (
            await is_refused(client_at(device, username="bert", password=b"secret")) == is_guarded
        )
        assert await is_refused(client_at(device, username="bert", password=b"no"))
        assert await is_refused(client_at(device, client_id="sensor-1"))
        assert await is_refused(
            client_at(device, client_id="sensor-1", username="x", password=b"y")
        )


@pytest.mark.virtual_time
async def test_login_plugin_of_flockmqs_port_applies_at_amqtts(tmp_path):
    broker = {"port": 0, "plugins": {f"{__name__}.BertAndSensors": {}}}
    async with device_with(tmp_path, broker=broker) as device:
        assert await is_refused(client_at(device))
        assert not await is_refused(client_at(device, username="bert", password=b"secret"))
