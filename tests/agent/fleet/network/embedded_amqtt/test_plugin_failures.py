"""A plugin that fails admits nobody and grants nothing, but deletes nothing either, in `[amqtt]` as in `[broker]`."""

import asyncio
import contextlib

import pytest
from amqtt.plugins.base import BaseAuthPlugin, BaseTopicPlugin

from flockmq_broker.mqtt import packets
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    device_with,
    port_of,
    problems_of,
    publish,
)
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

BOARD = {"client_id": "board", "clean": False}
RIGHTS, LOGINS = f"{__name__}.Rights", f"{__name__}.Logins"


class Server:
    """What the plugins ask. `failure` is `raise`, `hang`, or empty."""

    failure = ""

    @classmethod
    async def answer(cls):
        if cls.failure == "raise":
            raise OSError("no server")
        if cls.failure == "hang":
            await asyncio.Event().wait()
        return True


class Rights(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        if topic == "odd":
            raise IndexError("no second level")
        return await Server.answer() and topic != "secret"


class Logins(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return await Server.answer()


class NeedsPassword(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return session.password.startswith("right")


@pytest.fixture(params=["raise", "hang"])
def outage(request):
    @contextlib.contextmanager
    def away():
        Server.failure = request.param
        try:
            yield
        finally:
            Server.failure = ""

    return away


@pytest.fixture(params=["amqtt", "broker"])
def guarded_by(request, tmp_path):
    """Starts a device with a plugin in either table, and gives it with the port of that table."""

    @contextlib.asynccontextmanager
    async def start(plugin):
        if request.param == "amqtt":
            device = device_with(tmp_path, text=configured({ANONYMOUS: {}, plugin: {}}))
        else:
            device = device_with(tmp_path, broker={"port": 0, "plugins": {plugin: {}}})
        async with device:
            yield device, port_of(device) if request.param == "amqtt" else device.port

    return start


async def test_login_is_put_off(guarded_by):
    async with guarded_by(LOGINS) as (device, port):
        Server.failure = "raise"
        try:
            with pytest.raises(PermissionError, match="3"):
                async with client_at(device, port=port):
                    pass
        finally:
            Server.failure = ""
        await until(lambda: "amqtt_plugin" in problems_of(device), "the problem")
        assert "no server" in str(device.report()["problems"])


async def test_status_names_the_topic_that_holds_up_messages(guarded_by):
    async with guarded_by(RIGHTS) as (device, port), client_at(device, "+", 1, port=port):
        await device.publish("odd", b"1", qos=1)
        await until(lambda: "amqtt_plugin" in problems_of(device), "the problem")
        assert "'odd'" in str(device.report()["problems"])


@pytest.mark.slow_cases
async def test_board_that_returns_meanwhile_keeps_its_session(guarded_by, outage):
    async with guarded_by(RIGHTS) as (device, port):
        async with client_at(device, "orders/#", 1, port=port, **BOARD):
            pass
        await device.publish("orders/1", b"1", qos=1)
        await asyncio.sleep(2)
        with outage():
            await device.publish("orders/2", b"2", qos=1)
            with pytest.raises(PermissionError, match="3"):
                async with client_at(device, port=port, **BOARD):
                    pass
        async with client_at(device, port=port, **BOARD) as board:
            await device.publish("orders/3", b"3", qos=1)
            await until(lambda: len(board.got) == 3, "the orders")
        assert sorted(each[1] for each in board.got) == [b"1", b"2", b"3"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("clean", [True, False])
async def test_connected_client_gets_its_messages_afterwards(guarded_by, outage, clean):
    async with (
        guarded_by(RIGHTS) as (device, port),
        client_at(device, "+", 1, port=port, client_id="board", clean=clean) as board,
    ):
        with outage():
            for topic, payload in ("a", b"1"), ("secret", b"x"), ("a", b"2"), ("b", b"3"):
                await device.publish(topic, payload, qos=1)
            await asyncio.sleep(45)
            assert board.got == []
            assert "amqtt_plugin" in problems_of(device)
        await until(lambda: len(board.got) == 3, "the messages")
        assert [each[1] for each in board.got] == [b"1", b"2", b"3"]


@pytest.mark.slow_cases
async def test_packets_of_a_client_wait_for_a_short_outage(guarded_by, outage):
    async with guarded_by(RIGHTS) as (device, port), client_at(device, port=port) as client:
        with outage():
            client.send(packets.encode_subscribe(1, [("t", 1)]), publish("t", b"1", 1, retain=True))
            await asyncio.sleep(10)
            assert (client.acknowledged, device.node.retained_value("t")) == (0, None)
        await until(lambda: client.acknowledged == 2 and client.got, "the answers")
        assert device.node.retained_value("t") == b"1"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "packet", [publish("t", b"1", 1), packets.encode_subscribe(1, [("t", 1)])], ids=["pub", "sub"]
)
async def test_client_is_disconnected_without_an_answer_in_a_long_one(guarded_by, outage, packet):
    async with (
        guarded_by(RIGHTS) as (device, port),
        client_at(device, port=port, reads=False) as client,
    ):
        with outage():
            client.send(packet)
            await asyncio.sleep(40)
            assert await client.closed() == []


@pytest.mark.slow_cases
async def test_message_at_qos_0_does_not_wait(guarded_by, outage):
    async with guarded_by(RIGHTS) as (device, port), client_at(device, "+", 0, port=port) as client:
        with outage():
            await device.publish("old", b"1")
            await asyncio.sleep(20)
        await device.publish("new", b"1")
        await asyncio.sleep(1)
        assert [each[0] for each in client.got] == ["new"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("has_password", [True, False])
async def test_device_that_starts_meanwhile_gets_its_rights_afterwards(
    tmp_path, outage, has_password
):
    (file := tmp_path / "password").write_text("right")
    file.chmod(0o600)
    table = {"username": "fleet", "password_file": file} if has_password else {}
    text = configured({LOGINS: {}, RIGHTS: {}})
    async with (
        device_with(tmp_path, text=text, amqtt=table) as device,
        client_at(device, "+", 1, **BOARD),
    ):
        pass
    with outage():
        async with device_with(tmp_path, text=text, amqtt=table) as device:
            for topic in "secret", "t":
                await device.publish(topic, b"1", qos=1)
            await asyncio.sleep(70)
            session = device.node.clients.sessions["board@port:amqtt"]
            assert not session.waiting
            Server.failure = ""
            await until(lambda: session.waiting, "the message")
            await asyncio.sleep(10)
            assert session.waiting == 1


async def test_plugin_that_cannot_handle_an_anonymous_login_lets_everything_cross(tmp_path):
    text = configured({f"{__name__}.NeedsPassword": {}, RIGHTS: {}})
    async with (
        device_with(tmp_path, text=text) as device,
        client_at(device, "t", username="anna", password=b"right") as anna,
    ):
        await device.publish("t", b"1", qos=1)
        await asyncio.sleep(5)
        assert (anna.payloads("t"), problems_of(device)) == ([b"1"], {"amqtt_bypassed"})
