"""A login at amqtt's port is judged by its own connection, before it changes anything."""

import asyncio
import ssl
from contextlib import suppress
from dataclasses import replace

import pytest
from amqtt.plugins.base import BaseAuthPlugin, BaseTopicPlugin

from tests.agent.fleet.network.embedded_amqtt.devices import (
    client_at,
    configured,
    device_with,
    node_with,
    port_of,
    publish,
)
from tests.broker.optional.bridge.certificates import Authority
from tests.broker.server.clients.example_plugins import Denies
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

PASSWORDS = configured({f"{__name__}.Password": {}, f"{__name__}.Roles": {}})
ADMIN = {"client_id": "x", "clean": False, "username": "admin", "password": b"right"}


class Certificate(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return bool(session.ssl_object and session.ssl_object.getpeercert(binary_form=True))


class Password(BaseAuthPlugin):
    async def authenticate(self, *, session):
        await asyncio.sleep(0.1)
        if session.username == "admin":
            session.attributes["is_admin"] = True
        return {"right": True, "renewed": True, "wrong": False}[session.password]


class Roles(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        return topic != "secret" or "is_admin" in session.attributes


async def refused(device, **login):
    with pytest.raises(PermissionError):
        async with client_at(device, **login):
            pass


@pytest.mark.slow
async def test_stored_session_lends_no_certificate_and_a_refusal_locks_nobody_out(tmp_path):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.issue("amqtt", "127.0.0.1"))
    listener = {"ssl": True, "cafile": str(authority.path), "certfile": certificate, "keyfile": key}
    stranger, board = (ssl.create_default_context(cafile=authority.path) for _ in range(2))
    board.load_cert_chain(*authority.issue("board"))
    text = configured({f"{__name__}.Certificate": {}}, tls=listener)
    async with device_with(tmp_path, text=text) as device:
        session, port = {"client_id": "board", "clean": False}, port_of(device, "tls")
        for is_stored in False, True:
            await refused(device, port=port, tls=stranger, **session)
            await refused(device, **session)
            async with client_at(device, port=port, tls=board, **session) as client:
                assert client.is_resumed == is_stored


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("clean", "password"), [(True, b"wrong"), (False, b"wrong"), (True, b"raises")]
)
async def test_refused_login_leaves_connection_will_and_session_alone(tmp_path, clean, password):
    other = ADMIN | {"clean": clean, "password": password, "will": ("will", b"forged", 0, False)}
    async with (
        device_with(tmp_path, text=PASSWORDS) as device,
        client_at(device, "will", port=device.port) as watcher,
    ):
        async with client_at(
            device, "t", reads=False, will=("will", b"own", 0, False), **ADMIN
        ) as drive:
            await refused(device, **other)
            await drive.quiet()
            assert watcher.got == []
        await device.publish("t", b"1", qos=1)
        await refused(device, **other)
        async with client_at(device, **ADMIN) as drive:
            await until(lambda: drive.got, "the waiting message")
        assert watcher.payloads("will") == [b"own"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("topic_filter", "topic", "inherits"),
    [("secret", "t", False), ("+", "secret", False), ("+", "t", True)],
)
async def test_other_user_inherits_no_rights_and_only_a_session_that_it_may_read(
    tmp_path, topic_filter, topic, inherits
):
    async with device_with(tmp_path, text=PASSWORDS) as device:
        async with client_at(device, topic_filter, **ADMIN):
            pass
        await device.publish(topic, b"1", qos=1)
        async with client_at(device, **ADMIN | {"username": "guest"}) as guest:
            guest.send(publish("secret", b"forged", retain=True))
            await asyncio.sleep(3)
        assert guest.is_resumed == len(guest.got) == inherits
        assert not device.node.retained_value("secret")
        assert bool(device.node.clients.log.losses) is (topic == "secret")


@pytest.mark.parametrize("password", [b"right", b"renewed"])
async def test_user_keeps_the_session_while_the_plugin_refuses_everything(
    tmp_path, monkeypatch, password
):
    monkeypatch.setattr(Denies, "answers", {})
    text = configured({f"{__name__}.Password": {}, f"{Denies.__module__}.Denies": {}})
    async with node_with(tmp_path, text) as device:
        async with client_at(device, "job", **ADMIN):
            pass
        await device.node.publish("job", b"waited", qos=1)
        await asyncio.sleep(1)
        Denies.answers |= {("subscribe", "job"): False, ("receive", "job"): False}
        async with client_at(device, **ADMIN | {"password": password}) as worker:
            await asyncio.sleep(15)
            assert (worker.is_resumed, worker.got) == (1, [])
            Denies.answers.clear()
            await device.node.publish("job", b"later", qos=1)
            await asyncio.sleep(2)
    assert worker.payloads("job") == [b"waited", b"later"]


async def test_one_of_simultaneous_logins_keeps_the_session(tmp_path):
    async def log_in():
        with suppress(EOFError, ConnectionError):
            async with client_at(device, **ADMIN) as client:
                await asyncio.sleep(1)
                client.send(publish("t", b"1", 1))
                await asyncio.sleep(1)
                got.extend(client.payloads("t"))

    got = []
    async with device_with(tmp_path, text=PASSWORDS) as device, client_at(device, "t", **ADMIN):
        await asyncio.gather(*(log_in() for _ in range(5)))
    assert got == [b"1"]


async def test_connection_without_a_login_makes_room_for_a_client(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.server.clients.amqtt_port.listeners._connections_max", lambda: 1
    )
    async with device_with(tmp_path) as device:
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(device))
        await asyncio.sleep(0.1)
        async with client_at(device):
            assert await reader.read() == b""
        writer.close()


async def test_other_user_who_may_not_read_a_session_ends_its_connection(tmp_path):
    async with (
        node_with(tmp_path, PASSWORDS) as device,
        client_at(device, "secret", reads=False, **ADMIN) as admin,
        client_at(device, **ADMIN | {"username": "guest"}) as guest,
    ):
        assert (guest.is_resumed, await admin.closed()) == (0, [])


@pytest.mark.parametrize("table", [{}, {"in": []}], ids=["shared sessions", "sessions apart"])
async def test_clean_login_drops_the_old_session(tmp_path, table):
    async with node_with(tmp_path, amqtt=table) as device:
        async with client_at(device, "t", client_id="x", clean=False):
            pass
        for clean in True, False:
            await device.node.publish("t", b"1", qos=1)
            async with client_at(device, client_id="x", clean=clean) as client:
                await device.node.publish("t", b"2", qos=1)
                await asyncio.sleep(0.1)
            assert (client.is_resumed, client.got) == (0, [])
            assert not device.node.demand.has_subscribers("t")


async def test_connected_clients_of_amqtt_leave_room_for_absent_ones(tmp_path):
    async with node_with(tmp_path) as device:
        router = device.node.clients.router
        router.limits = replace(router.limits, sessions_max=2)
        async with client_at(device), client_at(device):
            for name, kept in ("a", 1), ("b", 2), ("c", 2), ("d", 2):
                async with client_at(device, client_id=name, clean=False):
                    pass
                await asyncio.sleep(0.1)
                assert sum(not each.clean for each in router.sessions.values()) == kept


async def test_refused_password_of_the_device_is_tried_until_it_is_accepted(tmp_path, monkeypatch):
    async def accept(*_, **__):
        return True

    (file := tmp_path / "password").write_text("wrong")
    file.chmod(0o600)
    async with (
        node_with(tmp_path, PASSWORDS, {"username": "guest", "password_file": file}) as device,
        client_at(device, "+", **ADMIN) as admin,
    ):
        assert [each.kind for each in device._amqtt.problems()] == ["amqtt_bypassed", "amqtt_login"]
        await device.node.publish("t", b"early", qos=1)
        monkeypatch.setattr(Password, "authenticate", accept)
        async with asyncio.timeout(11):
            await device._amqtt.runs()["amqtt"]()
        for topic in "secret", "t":
            await device.node.publish(topic, b"late", qos=1)
        await asyncio.sleep(0.1)
        assert admin.got == [("t", b"late", 1, False)]
        assert [each.kind for each in device._amqtt.problems()] == ["amqtt_bypassed"]


async def test_failed_tls_handshake_is_a_refused_login_but_a_closed_socket_is_not(tmp_path):
    certificate, key = map(str, Authority(tmp_path).issue("amqtt", "127.0.0.1"))
    text = configured(tls={"ssl": True, "certfile": certificate, "keyfile": key})
    async with node_with(tmp_path, text) as device:
        for sent, refusals in (b"", 0), (b"\x16\3\1\0\4\x63\0\0\0", 1):
            _, writer = await asyncio.open_connection("127.0.0.1", port_of(device, "tls"))
            writer.write(sent)
            await asyncio.sleep(0.1)
            writer.close()
            await asyncio.sleep(0.1)
            assert device.counters.logins_refused == refusals
        assert "TLS fails at amqtt's port" in device.counters.last_login_refused
