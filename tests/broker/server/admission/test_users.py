"""Local users at the listeners: who can log in, with which rights, and how refusals are reported."""

import asyncio
import contextlib
import hashlib
import shutil
import threading
from asyncio.subprocess import PIPE
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import aiomqtt
import paho.mqtt.client as paho
import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, User, Users, UsersAt, change_users
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.server.clients import users_watcher
from flockmq_broker.server.limits import Limits
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.server.clients.clients import Browser, browser, by_tls, line, run
from tests.broker.server.clients.harness import (
    FakeNode,
    client,
    connect_packet,
    running,
    socket_to,
)
from tests.support.users import OTHER, STORED, written
from tests.support.waiting import DEADLINE_S, until

PASSWORD = "correct horse"
SECRET = PASSWORD.encode()
OWN = "flock/v1/town/obstacle/self/car"
MODEL = "flock/v1/town/model/occupancy"
FREE = "home/lamp"


@cache
def stored() -> str:
    return hash_password(SECRET)


@pytest.fixture
def path(tmp_path, quick_hashes) -> Path:
    lines = [f"{name} {role} {stored()}" for name, role in (("anna", "viewer"), ("bob", "device"))]
    return written(tmp_path / "users", *lines, f"olga operator {stored()}")


def at(path: Path, anonymous: Anonymous = Anonymous.REFUSED) -> UsersAt:
    return UsersAt(Users(path), anonymous)


async def connack(node: FakeNode, **options: object) -> int:
    async with socket_to(node) as raw:
        raw.send(connect_packet("one", **options))
        body = await raw.expect(packets.CONNACK)
        if body[1]:
            assert body[0] == 0
            assert await raw.closed() == []
        return body[1]


async def test_names_are_ignored_without_a_users_file() -> None:
    async with running() as node:
        assert await connack(node, username="anna", password=b"whatever") == 0


async def test_client_needs_the_right_name_and_password(path) -> None:
    async with running(users=at(path)) as node:
        assert await connack(node) == 5
        assert await connack(node, username="anna", password=SECRET) == 0
        assert await connack(node, username="anna", password=b"correct horsf") == 4
        assert await connack(node, username="carl", password=SECRET) == 4
        assert await connack(node, username="", password=SECRET) == 4
        assert await connack(node, username="anna", password=b"\xff\0") == 4
        assert await connack(node, username="anna") == 4
        found = node.broker.statistics()
        assert (found.users, found.users_problem) == (3, "")
        assert found.counters.logins_refused == 6
        assert found.counters.last_login_refused == "wrong user name or password, from 127.0.0.1"
        assert found.sessions == 0


def test_user_names_with_separators_lead_to_no_other_session() -> None:
    """`b` has a certificate, and chooses its client id so that it resembles the session of the user `a@b`."""
    session = AdmittedClient(user=User("a@b", Role.VIEWER)).session_name("x")
    member = SimpleNamespace(identity=SimpleNamespace(name="b"))
    assert AdmittedClient(holder=member).session_name("x@user:a") != session
    assert AdmittedClient(user=User("a%40b", Role.VIEWER)).session_name("x") != session


async def test_other_clients_are_served_during_a_password_check(tmp_path, monkeypatch) -> None:
    """The check lasts until six pings have been answered."""
    begun, answered, waits = threading.Event(), threading.Event(), []

    def scrypt(*_, dklen, **__):
        begun.set()
        waits.append(answered.wait(DEADLINE_S))
        return bytes(dklen)

    monkeypatch.setattr(hashlib, "scrypt", scrypt)
    path = written(tmp_path / "users", f"bob device {STORED}")
    async with (
        running(users=at(path, Anonymous.VIEWER)) as node,
        client(node, "one") as one,
        socket_to(node) as raw,
    ):
        raw.send(connect_packet("two", username="bob", password=b"wrong"))
        await until(begun.is_set, "the check")
        for _ in range(6):
            await one.quiet()
        answered.set()
        await raw.expect(packets.CONNACK, b"\0\4")
    assert waits == [True]


async def published(node: FakeNode, *topics: str, **options: object) -> set[str]:
    """Return which of these topics a client can publish to."""
    before = len(node.published)
    async with client(node, "one", **options) as raw:
        for number, topic in enumerate(topics, 1):
            raw.send(packets.encode_publish(topic, b"x", 1, packet_id=number))
            await raw.expect(packets.PUBACK)
    return {topic for topic, *_ in node.published[before:]}


@pytest.mark.parametrize(
    ("name", "may"),
    [("anna", set()), ("bob", {OWN, FREE}), ("olga", {MODEL, FREE})],
)
async def test_users_write_what_their_role_allows_and_read_everything(path, name, may) -> None:
    """This also holds in a fleet without identities, where a client without a name may publish a model."""
    options = {"username": name, "password": SECRET}
    async with running(users=at(path)) as node:
        assert await published(node, OWN, MODEL, FREE, **options) == may
        forbidden = node.broker.statistics().counters
        assert forbidden.forbidden == 3 - len(may)
        assert f"by user {name} (" in forbidden.last_forbidden
        node.retained["flock/v1/town/status/self"] = (b"up", 1)
        async with client(node, "one", **options) as raw:
            assert await raw.subscribe("#") == 0
            assert (await raw.publish())[1] == "flock/v1/town/status/self"
            assert await raw.subscribe("mesh/#") == packets.SUBACK_REFUSED


async def test_will_of_a_viewer_is_not_published(path) -> None:
    async with running(users=at(path)) as node:
        async with client(
            node, "one", username="anna", password=SECRET, will=(FREE, b"w", 0, False)
        ):
            pass
        await node.until(lambda: node.broker.statistics().counters.forbidden)
        assert node.published == []


@pytest.mark.parametrize(
    ("anonymous", "may"), [(Anonymous.VIEWER, set()), (Anonymous.DEVICE, {OWN, MODEL, FREE})]
)
async def test_rights_of_clients_without_a_name_are_configurable(path, anonymous, may) -> None:
    async with running(users=at(path, anonymous)) as node:
        assert await published(node, OWN, MODEL, FREE) == may
        assert await connack(node, username="anna", password=b"wrong") == 4
        async with client(node, "one") as raw:
            assert await raw.subscribe("#") == 0


@pytest.mark.parametrize(
    ("anonymous", "named", "code"),
    [
        (Anonymous.REFUSED, False, 5),
        (Anonymous.VIEWER, False, 5),
        (Anonymous.DEVICE, False, 0),
        (Anonymous.REFUSED, True, 5),
        (Anonymous.DEVICE, True, 5),
    ],
)
async def test_user_cannot_open_a_link(path, anonymous, named, code) -> None:
    options = {"username": "bob", "password": SECRET} if named else {}
    async with running(users=at(path, anonymous)) as node, socket_to(node) as raw:
        raw.send(connect_packet("mesh-lot-2", **options))
        await raw.expect(packets.CONNACK, bytes((0, code)))


async def test_client_cannot_take_over_another_users_session(path) -> None:
    users = at(path, Anonymous.DEVICE)
    async with (
        running(users=users) as node,
        client(node, "one", username="anna", password=SECRET) as anna,
        client(node, "one", username="bob", password=SECRET) as bob,
        client(node, "one") as nobody,
        client(node, "one@user:bob") as thief,
    ):
        async with client(node, "one", username="anna", password=SECRET):
            assert await anna.closed() == []
        for other in (bob, nobody, thief):
            await other.quiet()


@pytest.mark.parametrize("change", ["removed", "password", "role"])
async def test_removed_or_changed_user_is_disconnected(path, monkeypatch, change) -> None:
    monkeypatch.setattr(users_watcher, "_USERS_CHECK_S", 0.01)
    async with (
        running(users=at(path, Anonymous.VIEWER)) as node,
        client(node, "one", username="bob", password=SECRET) as bob,
        client(node, "two", username="anna", password=SECRET) as anna,
        client(node, "three") as nobody,
    ):
        looking = asyncio.create_task(node.broker.watch_users())
        with change_users(path) as content:
            if change == "removed":
                del content.users["bob"]
            elif change == "password":
                content.users["bob"] = content.users["bob"]._replace(stored=OTHER)
            else:
                content.users["bob"] = content.users["bob"]._replace(role=Role.VIEWER)
        await bob.closed()
        for other in (anna, nobody):
            await other.quiet()
        assert await connack(node, username="bob", password=SECRET) == (
            4 if change != "role" else 0
        )
        looking.cancel()


async def test_damaged_users_file_keeps_logins_and_connections(path, monkeypatch, caplog) -> None:
    monkeypatch.setattr(users_watcher, "_USERS_CHECK_S", 0.01)
    async with (
        running(users=at(path)) as node,
        client(node, "one", username="bob", password=SECRET) as bob,
    ):
        looking = asyncio.create_task(node.broker.watch_users())
        written(path, "anna viewer secret-in-clear")
        await until(lambda: "are not applied" in caplog.text, "a look at the file")
        await bob.quiet()
        assert await connack(node, username="bob", password=SECRET) == 0
        assert await connack(node) == 5
        assert "line 1 of the users file" in node.broker.statistics().users_problem
        looking.cancel()
    assert "changes to the users file are not applied: line 1" in caplog.text
    assert "secret-in-clear" not in caplog.text


async def test_authentication_times_out(path, monkeypatch) -> None:
    async def never(*_: object) -> None:
        await asyncio.Event().wait()

    limits = Limits(authentication_s=0.05)
    async with running(users=at(path), limits=limits) as node, socket_to(node) as raw:
        monkeypatch.setattr(node.broker._logins, "login", never)
        raw.send(connect_packet("one", username="bob", password=SECRET))
        assert await raw.closed() == []
        await node.until(lambda: node.broker.statistics().connections == 0)
        assert node.broker.statistics().counters.timed_out == 1


# By TLS.


async def tls_may(node, fleet, name: str, role: Role, **options: object) -> set[str] | int:
    """Return the topics that a member can publish to, or the code with which it is refused."""
    before = len(node.published)
    async with by_tls(node, fleet, name, role) as (reader, writer), asyncio.timeout(DEADLINE_S):
        writer.write(connect_packet("one", **options))
        code = (await reader.readexactly(4))[3]
        if code:
            return code
        for number, topic in enumerate((OWN, MODEL, FREE), 1):
            writer.write(packets.encode_publish(topic, b"x", 1, packet_id=number))
            await reader.readexactly(4)
    return {topic for topic, *_ in node.published[before:]}


@pytest.mark.slow
async def test_client_with_certificate_and_password_may_do_what_both_may(path, tmp_path) -> None:
    fleet = FleetIdentities(tmp_path)
    anna = {"username": "anna", "password": SECRET}
    olga = {"username": "olga", "password": SECRET}
    async with running(users=at(path), tls=fleet.tls("self")) as node:
        assert await tls_may(node, fleet, "desk", Role.OPERATOR) == {MODEL, FREE}
        assert await tls_may(node, fleet, "desk", Role.OPERATOR, **anna) == set()
        assert await tls_may(node, fleet, "desk", Role.OPERATOR, **olga) == {MODEL, FREE}
        assert await tls_may(node, fleet, "screen", Role.VIEWER, **olga) == set()
        assert "viewer screen and user olga (operator)" in (
            node.broker.statistics().counters.last_forbidden
        )
        wrong = {"username": "olga", "password": b"wrong"}
        assert await tls_may(node, fleet, "desk", Role.OPERATOR, **wrong) == 4
        assert await connack(node) == 5  # on the plain listener


# The clients that people use.


@pytest.mark.slow
async def test_websocket_clients_need_a_password_too(path) -> None:
    async def code(node: FakeNode, **options: object) -> int:
        async with browser(node) as websocket:
            await websocket.send(connect_packet("one", **options))
            kind, _, body = await Browser(websocket).packet()
            assert kind == packets.CONNACK
            return body[1]

    async with running(users=at(path), websocket=True) as node:
        assert await code(node) == 5
        assert await code(node, username="anna", password=b"wrong") == 4
        assert await code(node, username="anna", password=SECRET) == 0
        async with browser(node) as websocket:
            one = Browser(websocket)
            await websocket.send(
                connect_packet("one", username="anna", password=SECRET)
                + packets.encode_publish(FREE, b"x", 1, packet_id=1)
            )
            assert [(await one.packet())[0] for _ in range(2)] == [packets.CONNACK, packets.PUBACK]
        assert node.published == []
        assert node.broker.statistics().counters.forbidden == 1


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("mosquitto_pub") is None, reason="mosquitto-clients is missing")
async def test_mosquitto_clients_log_in(path) -> None:
    async def done(*arguments: str) -> tuple[int, str]:
        process = await asyncio.create_subprocess_exec(
            "mosquitto_pub", "-p", str(node.broker.port), "-t", FREE, "-m", "on", "-q", "1",
            *arguments, stderr=PIPE,
        )  # fmt: skip
        _, reported = await asyncio.wait_for(process.communicate(), DEADLINE_S)
        return process.returncode or 0, reported.decode()

    async with running(users=at(path)) as node:
        code, reported = await done()
        assert code == 5
        assert "not authorised" in reported
        code, reported = await done("-u", "bob", "-P", "wrong")
        assert code == 4
        assert "bad user name or password" in reported
        received = await run(
            "mosquitto_sub", node, "-t", "#", "-v", "-u", "anna", "-P", PASSWORD, "-C", "1"
        )
        try:
            await node.until(lambda: node.broker.statistics().subscriptions)
            assert await done("-u", "bob", "-P", PASSWORD) == (0, "")
            assert await line(received.stdout) == f"{FREE} on"
            assert await asyncio.wait_for(received.wait(), DEADLINE_S) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                received.kill()  # else it would call the broker for ever


async def test_aiomqtt_logs_in(path) -> None:
    async with running(users=at(path)) as node:
        options = {"hostname": "127.0.0.1", "port": node.broker.port, "timeout": DEADLINE_S}
        for login, says in (
            ({}, "Not authorized"),
            ({"username": "anna", "password": "x"}, "Bad user"),
        ):
            with pytest.raises(aiomqtt.MqttError, match=says):
                async with aiomqtt.Client(**options, **login):
                    pass
        anna, bob = ({"username": name, "password": PASSWORD} for name in ("anna", "bob"))
        async with (
            aiomqtt.Client(**options, **anna) as sub,
            aiomqtt.Client(**options, **bob) as pub,
        ):
            await sub.subscribe("#", qos=1)
            await sub.publish(FREE, b"of a viewer", qos=1)
            await pub.publish(FREE, b"on", qos=1)
            message = await asyncio.wait_for(anext(sub.messages), DEADLINE_S)
            assert (str(message.topic), message.payload) == (FREE, b"on")


@pytest.mark.slow
async def test_paho_reconnects_with_its_password(path) -> None:
    loop = asyncio.get_running_loop()
    codes: asyncio.Queue[int] = asyncio.Queue()
    async with running(users=at(path)) as node:
        one = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id="paho")
        one.reconnect_delay_set(min_delay=1, max_delay=1)
        one.username_pw_set("bob", PASSWORD)
        one.on_connect = lambda _client, _data, _flags, reason, _properties: (
            loop.call_soon_threadsafe(codes.put_nowait, reason.value)
        )
        one.connect_async("127.0.0.1", node.broker.port)
        one.loop_start()
        try:
            assert await asyncio.wait_for(codes.get(), DEADLINE_S) == 0
            for wire in list(node.broker._connections.open):
                wire.drop("a test")
            assert await asyncio.wait_for(codes.get(), DEADLINE_S) == 0
        finally:
            one.disconnect()
            await loop.run_in_executor(None, one.loop_stop)
