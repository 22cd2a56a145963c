"""Beside a public listener, the clients on loopback stay programs of the device, and the others do not become ones."""

import asyncio
import json

import pytest
from amqtt.adapters import StreamReaderAdapter, StreamWriterAdapter
from amqtt.plugins.base import BasePlugin

from flockmq_agent.fleet.network.embedded_amqtt import part
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_reason_string
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    Client,
    at_amqtt,
    client_at,
    configured,
    device_with,
    port_of,
    problems_of,
    publish,
)
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import connect_packet
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

OBSTACLES, REPORT = "local/flockmq/obstacles", "local/flockmq/obstacle/rock/report"
ROCK = json.dumps({"kind": "rock", "x_m": 3, "y_m": 1}).encode()
AGENT = {"client_id": "agent", "clean": False}


class Lender(BasePlugin):
    broker = None

    async def on_broker_post_start(self):
        Lender.broker = self.context._broker_instance


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a device whose listener `boards` counts as public, although it is on loopback without TLS or a login."""
    read_settings = part.read_settings

    def with_public(*arguments):
        settings = read_settings(*arguments)
        return settings._replace(public=[each for each in settings.addresses if each == "boards"])

    monkeypatch.setattr(part, "read_settings", with_public)
    monkeypatch.setattr(part.AmqttPart, "_check_public_listeners", lambda _: None)

    def start(*, is_public=True, **table):
        listeners = {"web": {"type": "external"}} | ({"boards": {}} if is_public else {})
        text = configured({ANONYMOUS: {}, f"{__name__}.Lender": {}}, **listeners)
        return device_with(tmp_path, text=text, amqtt={"guarded": True} | table)

    return start


def board_at(device, *subscription, **options):
    return client_at(device, *subscription, port=port_of(device, "boards"), **options)


def knows_rock(client):
    return any(b"rock" in each for each in client.payloads(OBSTACLES))


async def test_agent_on_loopback_keeps_operations_and_merged_values(start):
    async with (
        start() as device,
        client_at(device, "local/#") as agent,
        board_at(device, "#") as board,
    ):
        agent.send(publish(REPORT, ROCK, 1), publish("local/own", b"1", 1, retain=True))
        await until(lambda: knows_rock(agent), "the merged value")
        async with board_at(device, "local/#") as late:
            await asyncio.sleep(3)
        assert [each for each in board.got + late.got if each[0].startswith("local/")] == []
        assert board.got
        assert not problems_of(device)


@pytest.mark.parametrize(
    ("listener", "table", "says"),
    [("boards", {}, "another machine"), ("default", {"in": [{"filter": "t"}]}, "is not forwarded")],
)
async def test_operation_that_may_not_cross_is_refused(start, listener, table, says):
    async with (
        start(**table) as device,
        client_at(device, "local/flockmq/#", port=device.port) as witness,
        client_at(device, REPORT, port=port_of(device, listener)) as neighbour,
        client5(at_amqtt(device, listener)) as client,
    ):
        client.send(publish5(REPORT, ROCK, 1, packet_id=1))
        answer = await client.expect(packets.PUBACK)
        assert answer[2] >= 0x80
        assert says in read_reason_string(answer)
        await until(lambda: "operation" in problems_of(device), "the problem")
        (refusal,) = witness.payloads("local/flockmq/refused")
        assert (json.loads(refusal)["topic"], knows_rock(witness), neighbour.got) == (
            REPORT,
            False,
            [],
        )


async def test_board_sends_operations_if_in_names_them(start):
    async with (
        start(**{"in": [{"filter": "local/flockmq/obstacle/#"}]}) as device,
        client_at(device, OBSTACLES) as agent,
        board_at(device, OBSTACLES) as board,
    ):
        board.send(publish(REPORT, ROCK, 1))
        await until(lambda: knows_rock(agent), "the merged value")
        assert board.got == []


@pytest.mark.slow
async def test_local_topics_of_boards_stay_among_them(start):
    async with start() as device, client_at(device, "local/x") as agent:
        async with board_at(device, "local/x", will=("local/x", b"will", 1, False)) as board:
            board.send(publish("local/x", b"1", 1, retain=True))
            await until(lambda: board.got, "its message")
        await asyncio.sleep(5)
        assert (agent.got, device.node.clients.counters.unfit) == ([], 1)
    async with (
        start() as device,
        client_at(device, "local/x") as agent,
        board_at(device, "local/x") as board,
    ):
        await asyncio.sleep(1)
        assert (agent.got, board.payloads("local/x")) == ([], [b"1"])


@pytest.mark.parametrize("topic", ["local/door", OBSTACLES])
async def test_narrow_in_lets_no_board_write_to_the_local_topics_of_programs(start, topic):
    async with start(**{"in": [{"filter": "sensors/#"}]}) as device:
        async with (
            client_at(device, topic) as agent,
            board_at(device, will=(topic, b"board", 1, False)) as board,
        ):
            board.send(publish(topic, b"board", 1, retain=True))
            await asyncio.sleep(1)
            board.writer.transport.abort()
            await asyncio.sleep(5)
        async with client_at(device, topic) as late:
            await asyncio.sleep(1)
    assert b"board" not in agent.payloads(topic) + late.payloads(topic)


async def test_only_a_program_may_share_local_topics(start):
    async with (
        start() as device,
        client_at(device, "$share/g/local/#", 1),
        board_at(device, reads=False) as board,
    ):
        for topic_filter in "$share/g/local/#", "$share/g/#", "$share/g/+/x":
            assert await board.subscribe(topic_filter) == packets.SUBACK_REFUSED
        assert await board.subscribe("$share/g/jobs/#", 1) == 1


@pytest.mark.slow
@pytest.mark.parametrize("was_public", [False, True])
async def test_absent_agent_keeps_its_session_across_a_restart(start, was_public):
    async with start(is_public=was_public) as device, client_at(device, "local/x", **AGENT):
        pass
    async with start() as device, board_at(device, "local/x", client_id="board", clean=False):
        pass
    async with start() as device:
        await device.publish("local/x", b"1", qos=1)
        async with (
            client_at(device, **AGENT) as agent,
            board_at(device, client_id="board", clean=False) as board,
        ):
            await asyncio.sleep(1)
    assert (agent.payloads("local/x"), board.is_resumed, board.got) == ([b"1"], 1, [])


async def test_board_does_not_inherit_the_local_messages_of_a_program(start):
    async with start() as device:
        async with client_at(device, "#", **AGENT):
            pass
        await device.publish("local/x", b"1", qos=1)
        async with board_at(device, **AGENT) as board:
            await asyncio.sleep(1)
    assert (board.is_resumed, board.got) == (0, [])


@pytest.mark.parametrize(("peer", "is_program"), [(None, True), (("192.0.2.7", 1), False)])
async def test_client_of_a_unix_socket_is_a_program(start, tmp_path, peer, is_program):
    async def connected(reader, writer):
        streams = StreamReaderAdapter(reader), StreamWriterAdapter(writer)
        if peer is not None:  # as a web server names its client
            streams[1].get_peer_info = lambda: peer
        await Lender.broker.external_connected(*streams, "web")

    async with start() as device, await asyncio.start_unix_server(connected, tmp_path / "s"):
        client = Client(*await asyncio.open_unix_connection(tmp_path / "s"))
        client.send(connect_packet(), publish("local/x", b"1", 1, retain=True))
        await client.expect(packets.CONNACK)
        await client.expect(packets.PUBACK)
        client.writer.transport.abort()
        await asyncio.sleep(3)
        assert (
            device.node.clients.router.ingress.retained_entry("local/x") is not None
        ) is is_program
