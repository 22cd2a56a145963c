"""An operation that has changed nothing is never acknowledged as a success."""

import asyncio
import json
from types import SimpleNamespace

import aiomqtt
import paho.mqtt.client as paho
import pytest

from flockmq.cli.connection.device_client import DeviceClient
from flockmq.device import Device
from flockmq.testing import until
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.reason_codes import IMPLEMENTATION_ERROR, SUCCESS
from tests.agent.operations.swarm import LOCAL, problems, send, swarm
from tests.broker.server.clients.client5 import ack, client5, publish5
from tests.support.ports import free_ports

ADD, REFUSED = LOCAL + "count/cows/add", LOCAL + "refused"


def device_at(folder, **tables):
    return Device({"device": "barn", "state": str(folder), "broker": {"port": 0}} | tables)


def client_at(port):
    return DeviceClient(
        "127.0.0.1", port, identifier="agent", mqtt5=True, timeout=30, tls=None, username=None, password=None
    )  # fmt: skip


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("is_amqtt", [False, True])
async def test_mqtt5_client_gets_a_reason_code_and_the_remedy(tmp_path, is_amqtt, qos):
    free = free_ports(1)
    async with (
        device_at(tmp_path, **({"amqtt": {"port": free}} if is_amqtt else {})) as device,
        client_at(free if is_amqtt else device.port) as client,
    ):
        assert await client.send(ADD, b"many", qos, retained=False) == IMPLEMENTATION_ERROR
        assert "'many' is refused" in client.refusal
        assert "publish a number such as 1" in client.refusal
        assert await client.send(ADD, b"2", qos, retained=False) == SUCCESS
        assert not client.refusal
        await until(lambda: device.world.snapshot().counts == {"cows": 2}, "the addition")


@pytest.mark.slow
@pytest.mark.parametrize("is_amqtt", [False, True])
async def test_paho_hears_of_refusals_at_qos_2(tmp_path, is_amqtt):
    free, answers = free_ports(1), {}
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.on_publish = lambda _, __, mid, *answer: answers.update({mid: answer})
    async with device_at(tmp_path, **({"amqtt": {"port": free}} if is_amqtt else {})) as device:
        client.connect_async("127.0.0.1", free if is_amqtt else device.port)
        client.loop_start()
        try:
            await until(client.is_connected, "the connection")
            messages = (ADD, "many"), (ADD, "2"), (REFUSED, "forbidden"), (ADD, "few")
            ids = [client.publish(*each, qos=2).mid for each in messages]
            await until(lambda: len(answers) == len(ids), "the answers")
        finally:
            client.disconnect()
            client.loop_stop()
    assert [answers[each][0].is_failure for each in ids] == [True, False, True, True]
    assert "'many' is refused" in answers[ids[0]][1].ReasonString


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_older_client_reads_the_refusal_on_a_topic_that_it_cannot_forge(tmp_path, qos):
    async with device_at(tmp_path) as device, aiomqtt.Client("127.0.0.1", device.port) as client:
        await client.subscribe(REFUSED)
        await client.publish(REFUSED, "forged", qos=1)
        await client.publish(ADD, "many", qos=qos)
        refusal = json.loads((await asyncio.wait_for(anext(client.messages), 30)).payload)
        assert (refusal["topic"], refusal["payload"]) == (ADD, "many")
        assert "'many' is refused" in refusal["reason"]
        assert refusal["remedy"].startswith("publish a number")


@pytest.mark.virtual_time
async def test_reason_is_left_out_if_the_client_takes_no_such_long_packet(tmp_path):
    async with (
        device_at(tmp_path) as device,
        client5(
            SimpleNamespace(broker=device), values=[(properties.MAXIMUM_PACKET_SIZE, 60)]
        ) as five,
    ):
        five.send(publish5(ADD, b"many", 1, packet_id=1), publish5(ADD, b"many", 2, packet_id=2))
        await five.expect(packets.PUBACK, b"\0\1\x83")
        await five.expect(packets.PUBREC, b"\0\2\x83")
        five.send(ack(packets.PUBREL, 2))
        await five.expect(packets.PUBCOMP, b"\0\2\x92")


@pytest.mark.slow
async def test_pub_fails_with_the_remedy(tmp_path, call):
    async with device_at(tmp_path) as device:
        status, _, said = await asyncio.to_thread(
            call, "pub", "--port", str(device.port), ADD, "many"
        )
    assert status == 2
    assert "publish a number such as 1" in said


@pytest.mark.virtual_time
async def test_program_gets_an_exception_and_the_status_a_problem():
    async with swarm("a") as fleet:
        with pytest.raises(ValueError, match="'many' is refused"):
            await send(fleet, "a", "count/cows/add", "many")
        await until(lambda: problems(fleet, "a"), "the problem")
