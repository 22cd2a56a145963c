"""Sessions, subscriptions, backlogs and wills follow the rights of their users."""

from contextlib import asynccontextmanager

import pytest

from flockmq.cli.commands.user.users import remove
from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import User, Users, UsersAt, change_users
from flockmq_broker.server.admission.admitted_client import AdmittedClient, user_of_session
from flockmq_broker.server.clients.routing import rights, subscriptions
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log.losses import LossCause
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.server.clients.clients import by_tls
from tests.broker.server.clients.example_plugins import Denies
from tests.broker.server.clients.harness import (
    RawClient,
    client,
    connect_packet,
    running,
    socket_to,
)
from tests.broker.server.clients.restarts import restart
from tests.support.users import written
from tests.support.waiting import until

PLUGINS = {"tests.broker.server.clients.example_plugins.Denies": {}}
BOB = {"username": "bob", "password": b"correct horse"}
QUICK = Limits(plugin_retry_s=0.01)
queue_and_log = pytest.mark.parametrize(
    "limits", [QUICK, Limits(plugin_retry_s=0.01, copies_max=0)], ids=["queue", "log"]
)


@pytest.fixture
def denied(monkeypatch):
    monkeypatch.setattr(Denies, "answers", {})
    return Denies.answers


@pytest.fixture
def path(tmp_path, quick_hashes):
    stored = hash_password(BOB["password"])
    return written(tmp_path / "users", f"bob device {stored}", f"olga device {stored}")


async def until_all_left(node):
    await until(lambda: not node.broker.router.connected, "the end of all connections")


def send(node, *topics, qos=1):
    for topic in topics:
        node.broker.route(topic, topic.encode(), qos)
    node.request_flush()


@queue_and_log
async def test_resumed_session_gets_nothing_for_refused_filters_until_they_are_allowed(
    denied, limits
):
    async with running(plugins=PLUGINS, limits=limits) as node:
        async with client(node, "anna", clean=False) as anna:
            for each in ("home/#", "office/door", "$share/w/office/jobs", "office/earlier"):
                await anna.subscribe(each, 1)
        await until_all_left(node)
        send(node, "office/door", "office/jobs", "office/earlier", "home/waited")
        subscriptions.unsubscribe(
            node.broker.router, node.broker.sessions["anna"], "office/earlier"
        )
        denied["subscribe", "office"] = False
        async with client(node, "anna", clean=False) as anna:
            assert anna.present
            send(node, "office/door", "office/jobs", "home/new")
            assert await anna.take(2) == [b"home/waited", b"home/new"]
            assert await anna.messages() == []
            denied.clear()
            assert await anna.take(2) == [b"office/jobs"] * 2
            await until(lambda: not node.broker.sessions["anna"].access.review, "the last review")
            send(node, "office/door")
            assert await anna.take(1) == [b"office/door"]


async def after_reviews(node, count=3):
    """Return once the plugins were asked that often again about what they refuse `anna`."""
    access = node.broker.sessions["anna"].access
    for _ in range(count):
        await until(lambda last=access.is_subscribed: access.is_subscribed is not last, "a review")


@pytest.mark.slow_cases
@queue_and_log
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("in_flight", [[], ["job/sent"]])
async def test_nothing_is_lost_while_a_plugin_refuses_everything(denied, limits, qos, in_flight):
    async with running(plugins=PLUGINS, limits=limits) as node:
        async with client(node, "anna", clean=False) as anna:
            await anna.subscribe("job/#", qos)
            for topic in in_flight:
                send(node, topic, qos=qos)
                await anna.expect(packets.PUBLISH)
        await until_all_left(node)
        send(node, "job/waited", qos=qos)
        denied["subscribe", "job"] = denied["receive", "job"] = False
        async with client(node, "anna", clean=False) as anna:
            assert await anna.subscribe("job/#", qos) == packets.SUBACK_REFUSED
        async with client(node, "anna", clean=False) as anna:
            send(node, "job/meanwhile", qos=qos)
            await after_reviews(node)
            assert await anna.messages() == []
            denied.clear()
            for topic in *in_flight, "job/waited", "job/meanwhile":
                assert (await anna.expect(packets.PUBLISH)).endswith(topic.encode())
            await until(lambda: not node.broker.sessions["anna"].access.review, "the last review")


@pytest.mark.parametrize("unsubscribes", [False, True])
async def test_withheld_messages_neither_leak_nor_block_a_new_subscription(denied, unsubscribes):
    async with running(plugins=PLUGINS, limits=QUICK) as node:
        async with client(node, "anna", clean=False) as anna:
            await anna.subscribe("office/#", 1)
        denied["subscribe", "office"] = False
        async with client(node, "anna", clean=False) as anna:
            for qos in 1, 0:
                send(node, "office/door", qos=qos)
            if unsubscribes:
                anna.send(packets.encode_unsubscribe(2, ["office/#"]))
                await anna.expect(packets.UNSUBACK)
            await anna.subscribe("home/#", 1)
            send(node, "home/door")
            assert await anna.take(1) == [b"home/door"]
            assert await anna.messages() == []


async def test_other_workers_get_the_jobs_of_a_refused_one(denied):
    async with running(plugins=PLUGINS, limits=QUICK) as node, client(node, "bob") as bob:
        async with client(node, "anna", clean=False) as anna:
            for each in anna, bob:
                await each.subscribe("$share/w/job/#", 1)
        denied["subscribe", "job"] = False
        async with client(node, "anna", clean=False) as anna:
            send(node, "job/1", "job/2")
            assert await bob.take(2) == [b"job/1", b"job/2"]
            assert await anna.messages() == []


@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("action", ["subscribe", "receive"])
async def test_forbidden_message_in_flight_is_not_sent_again_after_a_restart(denied, action, qos):
    async with running() as node:
        async with client(node, "anna", clean=False) as anna:
            for each in ("office/#", "home/#"):
                await anna.subscribe(each, qos)
            send(node, "office/door", "home/door", qos=qos)
            assert len(await anna.messages()) == 2
            anna.send(packets.encode_unsubscribe(2, ["home/#"]))
            await anna.expect(packets.UNSUBACK)
        denied[action, "office"] = False
        async with (
            restart(node, plugins=PLUGINS, limits=QUICK) as again,
            client(again, "anna", clean=False) as anna,
        ):
            assert (await anna.expect(packets.PUBLISH)).endswith(b"home/door")
            assert await anna.messages() == []


async def test_session_stays_whole_if_a_plugin_fails_at_its_check(denied):
    async with running(plugins=PLUGINS) as node:
        async with client(node, "anna", clean=False) as anna:
            await anna.subscribe("office/#", 1)
        denied["subscribe", "office"] = OSError("no server")
        async with socket_to(node) as raw:
            raw.send(connect_packet("anna", clean=False))
            await raw.expect(packets.CONNACK, b"\0\3")
        assert list(node.broker.sessions["anna"].subscriptions) == ["office/#"]


async def test_connected_client_follows_rights_that_are_checked_again(denied):
    will = ("office/will", b"lost", 0, False)
    async with running(plugins=PLUGINS) as node:
        async with client(node, "anna", will=will) as anna:
            for each in ("office/#", "+/door"):
                await anna.subscribe(each)
            anna.send(packets.encode_publish("office/lamp", b"before"))
            send(node, "hall/door")
            assert set(await anna.take(2)) == {b"before", b"hall/door"}
            for question in ("subscribe", "office"), ("publish", "office"), ("receive", "hall"):
                denied[question] = False
            node.broker.recheck_rights()
            node.broker.recheck_rights()  # replaces the running check
            await until(lambda: node.broker.sessions["anna"].access.review, "the check")
            send(node, "office/lamp", "hall/door")
            anna.send(
                packets.encode_publish("office/lamp", b"after"),
                packets.encode_publish("home/door", b"allowed"),
            )
            assert await anna.take(1) == [b"allowed"]
        await until_all_left(node)
        assert [payload for _, payload, *_ in node.published] == [b"before", b"allowed"]


@pytest.mark.parametrize("when", ["connected", "absent", "off"])
async def test_session_and_will_end_with_their_user(path, when):
    users = Users(path)
    async with running(users=UsersAt(users)) as node:
        async with client(node, "one", clean=False, username="olga", password=BOB["password"]):
            pass
        will = ("bob/will", b"lost", 0, False)
        async with client(node, "one", clean=False, will=will, **BOB) as bob:
            await bob.subscribe("t", 1)
            if when == "absent":
                bob.send(packets.DISCONNECT_PACKET)
                await until_all_left(node)
            send(node, "t")
            remove(path, "bob")
            users.refresh()
            if when == "off":
                async with restart(node, users=UsersAt(users)) as checked:
                    pass
            else:
                node.broker.recheck_rights()
                await bob.closed()
                checked = node
            assert list(checked.broker.sessions) == ["one@user:olga"]
            assert (checked.broker.wills.all_wills(), checked.published) == ([], [])
            (loss,) = checked.broker.log.losses
            assert (loss.name, loss.messages, loss.cause) == (
                "one@user:bob",
                1,
                LossCause.NO_RIGHTS,
            )


@pytest.mark.parametrize("returns", [True, False])
async def test_missing_user_is_locked_out_and_keeps_the_backlog_for_a_while(
    path, monkeypatch, returns
):
    users, whole = Users(path), path.read_text()
    if not returns:
        monkeypatch.setattr(rights, "MISSING_USER_S", 0.01)
    async with running(users=UsersAt(users)) as node:
        async with client(node, "one", clean=False, **BOB) as bob:
            await bob.subscribe("t", 1)
            path.write_text("")
            node.broker.reload_users()
            await bob.closed()
        send(node, "t")
        if not returns:
            await until(lambda: not node.broker.sessions, "the end of the grace period")
            return
        async with restart(node, users=UsersAt(users)) as again:
            path.write_text(whole)
            again.broker.reload_users()
            async with client(again, "one", clean=False, **BOB) as bob:
                assert await bob.take(1) == [b"t"]


async def test_sessions_survive_a_damaged_users_file(path):
    users = Users(path)
    async with (
        running(users=UsersAt(users)) as node,
        client(node, "one", clean=False, **BOB) as bob,
    ):
        written(path, "damaged")
        users.refresh()
        node.broker.recheck_rights()
        await bob.quiet()


async def test_user_who_becomes_a_viewer_keeps_the_session_but_not_the_will(path):
    users, will = Users(path), ("bob/will", b"lost", 0, False)
    async with (
        running(users=UsersAt(users)) as node,
        client(node, "one", clean=False, will=will, **BOB) as bob,
    ):
        with change_users(path) as changed:
            changed.users["bob"] = changed.users["bob"]._replace(role=Role.VIEWER)
        users.refresh()
        node.broker.recheck_rights()
        await bob.closed()
        await until_all_left(node)
        assert (list(node.broker.sessions), node.published) == (["one@user:bob"], [])


@pytest.mark.parametrize("client_id", ["one", "one@user:olga", "one@user:olga@"])
@pytest.mark.parametrize("user", ["", "bob", "b@b%40"])
def test_user_is_found_in_the_name_of_its_session(client_id, user):
    admitted = AdmittedClient(user=User(user, Role.VIEWER) if user else None)
    assert user_of_session(admitted.session_name(client_id)) == user


@asynccontextmanager
async def member(node, fleet, name):
    async with by_tls(node, fleet, name, Role.VIEWER) as streams:
        raw = RawClient(*streams)
        raw.send(connect_packet("one", clean=False))
        await raw.expect(packets.CONNACK)
        yield raw


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_stored_session_ends_when_its_certificate_is_revoked(tmp_path, restarts):
    fleet = FleetIdentities(tmp_path)
    tls = fleet.tls("self")
    async with running(tls=tls) as node:
        for name in ("stolen", "desk"):
            async with member(node, fleet, name) as raw:
                await raw.subscribe("t", 1)
        await until_all_left(node)
        assert tls.trust.adopt_revocations(fleet.revoke("stolen"))
        if restarts:
            async with restart(node, tls=tls) as again:
                assert list(again.broker.sessions) == ["one@desk"]
        else:
            node.broker.recheck_certificates()
            assert list(node.broker.sessions) == ["one@desk"]
