"""amqtt's authentication and topic-access plugins for plain clients."""

import asyncio
import contextlib
import logging

import pytest
from amqtt.plugins.authentication import FileAuthPlugin
from pwdlib import PasswordHash
from pwdlib.hashers.argon2 import Argon2Hasher

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_broker.base.errors import PluginError
from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.admission.topic_access import TopicAccess
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.limits import Limits
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.clients import by_tls
from tests.broker.server.clients.example_plugins import Secrets, Unreliable
from tests.broker.server.clients.harness import (
    WIDE,
    FakeNode,
    Nowhere,
    client,
    connect_packet,
    running,
    socket_to,
)
from tests.support.waiting import DEADLINE_S, until

FILE_AUTH = "amqtt.plugins.authentication.FileAuthPlugin"
ACL = "amqtt.plugins.topic_checking.TopicAccessControlListPlugin"
HERE = "tests.broker.server.clients.example_plugins."
QUICK = Argon2Hasher(time_cost=1, memory_cost=8, parallelism=1)

PATIENT = Limits(plugin_answer_s=DEADLINE_S, plugin_outage_s=0)

publish = packets.encode_publish


async def connack(node: FakeNode, client_id: str = "one", **options: object) -> int:
    async with socket_to(node) as raw:
        raw.send(connect_packet(client_id, **options))
        return (await raw.expect(packets.CONNACK))[1]


@pytest.fixture(scope="module")
def password_file(tmp_path_factory) -> str:
    path = tmp_path_factory.mktemp("amqtt") / "passwords"
    path.write_text(f"anna:{PasswordHash((QUICK,)).hash('secret')}\n")
    return str(path)


async def test_amqtts_password_file_decides_who_can_connect(password_file) -> None:
    async with running(plugins={FILE_AUTH: {"password_file": password_file}}) as node:
        assert await connack(node, username="anna", password=b"secret") == 0
        assert await connack(node, username="anna", password=b"wrong") == 5
        assert await connack(node, username="anna", password=b"\xff\0") == 5
        assert await connack(node, username="carl", password=b"secret") == 5
        assert await connack(node) == 5
        assert await connack(node, "mesh-lot-2") == 5  # a link is no way around
        found = node.broker.statistics()
        assert found.counters.logins_refused == 5
        assert found.counters.last_login_refused == "a plugin refuses it, from 127.0.0.1"
        assert found.sessions == 0


@pytest.fixture
def blocking():
    """Lets plugins block until it is called."""
    Unreliable.free.clear()
    yield Unreliable.free.set
    Unreliable.free.set()


async def test_slow_plugin_does_not_delay_other_clients(blocking) -> None:
    """Plugins run in their own thread, where they may block."""
    async with (
        running(plugins={HERE + "Unreliable": {}}, limits=PATIENT) as node,
        client(node, "one", username="fine") as one,
        socket_to(node) as raw,
    ):
        raw.send(connect_packet("two", username="block"))
        for _ in range(10):
            await one.quiet()
        assert node.broker.statistics().sessions == 1
        blocking()
        await raw.expect(packets.CONNACK, b"\0\0")


# amqtt 0.12 asks for `subscribe-acl` instead, and then refuses it.
@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")
async def test_amqtts_access_list_restricts_topics() -> None:
    lists = {"acl": {"anna": ["home/#"]}, "publish_acl": {"anna": ["home/lamp"]}}
    async with (
        running(plugins={ACL: lists}) as node,
        client(node, "one", username="anna", will=("office/w", b"w", 0, False)) as anna,
        client(node, "two", username="carl") as carl,
    ):
        assert await anna.subscribe("home/#", 1) == 1
        assert await anna.subscribe("#") == packets.SUBACK_REFUSED
        assert await carl.subscribe("home/#") == packets.SUBACK_REFUSED
        for _ in range(2):
            carl.send(publish("home/lamp", b"carl", 1, packet_id=1))
            await carl.expect(packets.PUBACK)
            anna.send(publish("home/door", b"anna", 1, packet_id=1))
            await anna.expect(packets.PUBACK)
        assert node.published == []
        anna.send(publish("home/lamp", b"anna"))
        assert (await anna.publish())[1:3] == ("home/lamp", b"anna")
        counters = node.broker.statistics().counters
        assert counters.forbidden == 5  # the will, too
        assert counters.last_forbidden == "home/door by one: a plugin does not allow it"
        assert counters.subscriptions_refused == 2


@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")
async def test_access_list_applies_to_the_filter_of_a_shared_subscription() -> None:
    lists = {"acl": {"anna": ["home/#"]}}
    async with (
        running(plugins={ACL: lists}) as node,
        client(node, "one", username="anna") as anna,
    ):
        assert await anna.subscribe("$share/workers/home/+", 1) == 1
        assert await anna.subscribe("$share/workers/office/+") == packets.SUBACK_REFUSED


@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")
async def test_past_messages_need_the_rights_for_their_inner_filter_and_topics() -> None:
    plugins = {ACL: {"acl": {"anna": ["home/#"]}}, HERE + "Secrets": {}}
    async with running(plugins=plugins) as node, client(node, "one", username="anna") as anna:
        node.broker.keep_past(["#"], 3600)
        for topic in ("office/1", "home/1", "home/secret", "home/2"):
            node.broker.route(topic, topic.encode(), 1)
        for refused in ("$past/1h/#", "$past/1h/office/+"):
            assert await anna.subscribe(refused) == packets.SUBACK_REFUSED
        assert await anna.subscribe("$past/1h/home/+", 1) == 1
        assert await anna.take(2) == [b"home/1", b"home/2"]


async def test_custom_plugin_gets_its_options_and_can_publish() -> None:
    async with (
        running(plugins={HERE + "OnlyNames": {"names": ["anna"]}}) as node,
        client(node, "one", username="anna") as anna,
    ):
        await anna.subscribe("alarm/#")
        assert await connack(node, username="carl") == 5
        assert (await anna.publish())[1:3] == ("alarm/login", b"carl")


@pytest.mark.slow
@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize("clean", [True, False])
async def test_client_gets_only_permitted_messages_in_order(qos, clean) -> None:
    """This covers retained, live and queued messages."""
    async with running(plugins={HERE + "Secrets": {}}, limits=WIDE) as node:
        for number in range(100):
            node.retained[f"r/{number}"] = (b"r", qos)
            node.retained[f"r/{number}/secret"] = (b"r", qos)
        async with client(node, "one", clean=clean) as one:
            assert await one.subscribe("#", qos) == qos
            got = {(await one.publish())[1] for _ in range(100)}
            assert got == {f"r/{number}" for number in range(100)}
            for number in range(5):
                for topic in ("t", "secret", "u"):
                    node.broker.route(topic, b"%d" % number, qos)
            node.request_flush()
            got = [(await one.publish())[1:3] for _ in range(10)]
            assert got == [(topic, b"%d" % n) for n in range(5) for topic in ("t", "u")]
            assert not [kind for kind, *_ in await one.rest() if kind == packets.PUBLISH]
        if clean or not qos:
            return
        await node.until(lambda: node.broker.statistics().connections == 0)
        node.broker.route("secret", b"away", qos)
        node.broker.route("v", b"away", qos)
        async with client(node, "one", clean=False) as one:
            topics = [""]
            while topics[-1] != "v":  # after what was not acknowledged
                topics.append((await one.publish())[1])
            assert "secret" not in topics


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_member_of_a_shared_subscription_gets_only_permitted_messages(qos) -> None:
    async with running(plugins={HERE + "Secrets": {}}) as node, client(node, "one") as one:
        assert await one.subscribe("$share/workers/#", qos) == qos
        for number, topic in enumerate(["t", "secret", "u"], 1):
            node.broker.route(topic, b"x", qos, source=("other", number, False))
        node.request_flush()
        assert [(await one.publish())[1] for _ in range(2)] == ["t", "u"]


async def test_mqtt5_client_does_not_learn_how_a_plugin_failed() -> None:
    """The text of an exception may name servers and passwords."""
    async with (
        running(plugins={HERE + "Unreliable": {}}, limits=PATIENT) as node,
        client5(node) as five,
    ):
        five.send(publish5("raise", qos=1, packet_id=1))
        ((kind, _, body),) = await five.closed()
        assert kind == packets.DISCONNECT
        assert b"broken" not in body


async def test_decision_is_kept_until_the_client_reconnects() -> None:
    Secrets.asked.clear()
    async with running(plugins={HERE + "Secrets": {}}) as node:
        for _ in range(2):
            async with client(node, "one") as one:
                await one.subscribe("t")
                for _ in range(10):
                    one.send(publish("t", b"x"), publish("secret", b"x"))
                    await one.publish()
    asked = [("subscribe", "t"), ("publish", "t"), ("publish", "secret"), ("receive", "t")]
    assert sorted(Secrets.asked) == sorted(asked * 2)


async def test_member_of_a_shared_subscription_gets_only_allowed_topics() -> None:
    filters = "$share/g/#", 1
    async with (
        running(plugins={HERE + "Secrets": {}}) as node,
        client(node, "boss", username="boss") as boss,
    ):
        async with client(node, "one") as one:
            await one.subscribe(*filters)
            for topic in ("t/0", "t/1", "t/2"):
                node.broker.route(topic, b"x", 1)
            assert [(await one.publish())[1] for _ in range(3)] == ["t/0", "t/1", "t/2"]
            await boss.subscribe(*filters)
            for number in range(4):
                node.broker.route(f"secret/{number}", b"x", 1)
            found = {(await boss.publish())[1] for _ in range(4)}
            assert found == {f"secret/{number}" for number in range(4)}
            assert await one.messages() == []
        # What a member has not acknowledged goes to another one.
        assert {(await boss.publish())[1] for _ in range(3)} == {"t/0", "t/1", "t/2"}


async def test_jobs_that_a_plugin_denies_to_one_member_wait_for_an_absent_one() -> None:
    filters, topics = ("$share/g/#", 1), [f"secret/{number}" for number in range(10)]
    async with running(plugins={HERE + "Secrets": {}}) as node, client(node, "one") as one:
        await one.subscribe(*filters)
        async with client(node, "boss", username="boss", clean=False) as boss:
            await boss.subscribe(*filters)
        await until(lambda: node.broker.router.connected == 1, "the end of its connection")
        for topic in topics:
            node.broker.route(topic, b"x", 1)
        (group,) = node.broker.shared_subscriptions._groups.values()
        await until(lambda: len(group.refused.reviewed()) == len(topics), "the refusals")
        async with client(node, "boss", username="boss", clean=False) as boss:
            assert {(await boss.publish())[1] for _ in topics} == set(topics)
        assert await one.messages() == []


async def test_number_of_kept_decisions_is_limited() -> None:
    limits = Limits(cached_topics_max=4, cached_topics_block=4)
    async with (
        running(plugins={HERE + "Secrets": {}}, limits=limits) as node,
        client(node, "one") as one,
    ):
        await one.subscribe("#", 1)
        for number in range(20):
            one.send(publish(f"t/{number}", b"x"), publish(f"secret/{number}", b"x"))
        assert [(await one.publish())[1] for _ in range(20)] == [f"t/{n}" for n in range(20)]
        session = node.broker._router.sessions["one"]
        assert len(session.access._decisions) <= 4


async def test_question_about_a_client_ends_with_its_connection() -> None:
    async def ask(*_: str) -> bool:
        return await asyncio.get_running_loop().create_future()

    router, output, access = (
        Router(Nowhere(), "self", Limits()),
        Nowhere(),
        TopicAccess(ask, Limits()),
    )
    session, _ = router.open_session("one", output, clean=True)
    session.restrict(access)
    assert not access.may_receive(packets.string_field("t"))
    assert access.is_asking
    router.release_session(session, output)
    await until(lambda: not access.is_asking, "the end of the question")


async def test_session_belongs_to_the_user_that_a_plugin_accepted() -> None:
    async with (
        running(plugins={HERE + "OnlyNames": {"names": ["anna", "bob"]}}) as node,
        client(node, "one", username="anna") as anna,
        client(node, "one", username="bob"),
    ):
        await anna.quiet()


async def test_plugins_can_log_a_client_and_find_no_sessions() -> None:
    async with running(plugins={HERE + "Inspects": {}}) as node:
        assert await connack(node) == 0


async def test_plugin_that_subscribes_for_a_client_fails_with_the_reason(caplog) -> None:
    async with running(plugins={HERE + "Subscribes": {}}) as node:
        assert await connack(node) == 3
    assert "cannot subscribe one to t: messages do not pass through amqtt" in caplog.text


@pytest.mark.parametrize(
    ("answers", "code"),
    [
        ([True], 0),
        ([True, None], 0),
        ([None], 5),
        ([True, False], 5),
        ([None, False], 5),
    ],
)
async def test_client_is_accepted_if_one_plugin_accepts_it_and_none_refuses(answers, code) -> None:
    plugins = {f"{HERE}Answers{number}": {"answer": a} for number, a in enumerate(answers)}
    async with running(plugins=plugins) as node:
        assert await connack(node) == code


@pytest.mark.parametrize("how", ["raise", "hang"])
async def test_plugin_failure_affects_only_its_client(how, caplog, monkeypatch) -> None:
    caplog.set_level(logging.ERROR)
    async with (
        running(plugins={HERE + "Unreliable": {}}, limits=PATIENT) as node,
        client(node, "fine", username="fine") as fine,
    ):

        @contextlib.contextmanager
        def failing():
            with monkeypatch.context() as patch:
                if how == "hang":
                    for name in "_login_s", "_topic_s":
                        patch.setattr(node.broker._plugins.authorizer, name, 0.01)
                yield

        with failing():
            assert await connack(node, username=how) == 3
        assert "a plugin failed: " in node.broker.statistics().counters.last_login_refused
        async with client(node, "pub", username="fine") as pub:
            with failing():
                pub.send(publish(how, b"x", 1, packet_id=1))
                assert await pub.closed() == []  # no acknowledgement: it publishes again
        assert await fine.subscribe("t") == 0
        fine.send(publish("t", b"x"))
        assert (await fine.publish())[1] == "t"
        assert node.published == [("t", b"x", 0, False)]
    told = "ZeroDivisionError: broken plugin" if how == "raise" else "no answer within 0.01 s"
    assert caplog.text.count("an amqtt plugin failed for client ") == 1
    assert told in caplog.text


async def test_blocked_plugin_does_not_delay_shutdown(blocking) -> None:
    limits = Limits(plugin_answer_s=0.05)
    async with asyncio.timeout(DEADLINE_S):
        async with running(plugins={HERE + "Unreliable": {}}, limits=limits) as node:
            assert await connack(node, username="block") == 3


async def test_plugins_are_not_asked_about_clients_with_a_certificate(tmp_path) -> None:
    fleet = FleetIdentities(tmp_path)
    plugins = {HERE + "OnlyNames": {"names": []}}
    async with running(tls=fleet.tls("self"), plugins=plugins) as node:
        assert await connack(node, username="anna") == 5
        async with by_tls(node, fleet, "desk", Role.OPERATOR) as (reader, writer):
            writer.write(connect_packet("one", username="anna"))
            assert await reader.readexactly(4) == packets.encode_connack(0)


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        (
            "amqtt.plugins.sys.broker.BrokerSysPlugin",
            "not an authentication or topic-access plugin",
        ),
        (HERE + "Listens", "not an authentication or topic-access plugin"),
        (HERE + "WantsMessages", "waits for the event broker_message_received"),
        (HERE + "Missing", "it cannot be imported: AttributeError"),
        ("nowhere.at.All", "it cannot be imported: ModuleNotFoundError: No module named 'nowhere'"),
        ("word", "it cannot be imported: "),
    ],
)
async def test_any_other_plugin_is_refused_with_the_reason(path, reason) -> None:
    node = FakeNode()
    with pytest.raises(PluginError, match=reason) as caught:
        EmbeddedBroker(node, node, "self", port=0, plugins={path: {}})
    assert str(caught.value).startswith(f"{path}: ")


@pytest.mark.parametrize(
    ("path", "options", "reason"),
    [
        (HERE + "DoesNotStart", {}, "OSError: no such server"),
        (HERE + "OnlyNames", {}, 'missing value for field "names"'),
        (HERE + "OnlyNames", {"names": [], "nmaes": []}, "nmaes"),
        (FILE_AUTH, {"password_file": "/nowhere/passwords"}, "/nowhere/passwords"),
    ],
)
async def test_plugin_that_does_not_start_is_reported_with_the_reason(
    path, options, reason
) -> None:
    node = FakeNode()
    node.broker = EmbeddedBroker(node, node, "self", port=0, plugins={path: options})
    with pytest.raises(PluginError, match=reason) as caught:
        await node.broker.start()
    assert str(caught.value).startswith(f"{path}: ")
    assert "\n" not in str(caught.value)
    await node.broker.shutdown()


def test_path_of_amqtts_file_plugin_is_current() -> None:
    assert f"{FileAuthPlugin.__module__}.{FileAuthPlugin.__name__}" == FILE_AUTH


async def test_device_toml_configures_plugins_like_amqtts_own_configuration(tmp_path) -> None:
    (tmp_path / "device.toml").write_text(
        f'device = "a"\n[broker]\nport = 0\n[broker.plugins."{HERE}OnlyNames"]\nnames = ["anna"]\n'
    )
    device = Device(load(tmp_path / "device.toml"))
    await device.start()
    try:
        for name, code in (("anna", 0), ("carl", 5)):
            reader, writer = await asyncio.open_connection("127.0.0.1", device.node.port)
            writer.write(connect_packet("one", username=name))
            assert await reader.readexactly(4) == packets.encode_connack(code)
            writer.close()
    finally:
        await device.stop()


def test_plugin_options_are_passed_unchanged(tmp_path) -> None:
    """amqtt distinguishes 5.0 from 5."""
    (tmp_path / "device.toml").write_text(
        'device = "a"\n[broker.plugins."a.B"]\nwait = 5.0\npassword_file = "~"\n'
    )
    plugins = load(tmp_path / "device.toml").broker.plugins
    assert repr(plugins) == "{'a.B': {'wait': 5.0, 'password_file': '~'}}"


async def test_plugin_can_retain_a_value() -> None:
    async with running(plugins={HERE + "RemembersLogins": {}}, limits=PATIENT) as node:
        assert await connack(node, username="anna") == 0
        await node.until(lambda: node.retained == {"last/login": (b"anna", 1)})
