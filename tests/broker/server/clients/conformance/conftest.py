"""Repeats the conformance tests at a device's amqtt, as slow tests. docs/features/amqtt.md lists its departures."""

from contextlib import asynccontextmanager, suppress

import pytest

from flockmq_broker.mqtt import packets
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.harness import RawClient, client

ALL = ()
TOLERATED = {
    "protocol_violation_closes_only_its_connection": (
        "CONNACK", "SUBACK", "UNSUBACK", "PINGRESP", "PINGREQ with a body", "PUBACK with more", "PUBACK of packet id 0",
    ),
    "malformed_connect_closes_without_connack": (
        "will QoS without will", "will RETAIN without will", "a will whose topic is empty", "a will on a wildcard",
        "a will that is not announced", "a user name that is not there", "a user name that is not announced",
        "a password that is not there", "a password that is not announced", "a password without a user name",
        "no client id", "a field that is longer than the packet",
    ),
    "reserved_flags_close": ("PUBACK", "PUBREC", "PUBREL", "PUBCOMP", "SUBSCRIBE", "UNSUBSCRIBE", "PINGREQ"),
    "reserved_flags_of_connect_close": ALL,
    "packet_id_zero_closes": ALL,
    "invalid_utf8_closes": ALL,
    "nul_closes": ALL,
    "client_id_with_a_control_character_is_refused_and_such_a_will_is_ignored": ALL,
    "malformed_packet_closes": ALL,
    "invalid_filter_closes": ALL,
}  # fmt: skip
"""The tests, or some of their cases, whose mistakes amqtt tolerates. A bystander judges them instead."""
SKIPPED = {"mqtt_31_is_served", "subprotocol_of_mqtt_3_1_is_accepted", "text_frame_closes"}

BARRIER_ID = 54_321
_rest, _closed = RawClient.rest, RawClient.closed


async def rest_behind_the_node(client):
    """amqtt's thread answers pings by itself. Only a SUBACK shows that the node has handled all earlier packets."""
    found, suback = [], (packets.SUBACK, 0, BARRIER_ID.to_bytes(2) + b"\0")
    for _ in range(2):
        client.send(packets.encode_subscribe(BARRIER_ID, [("$barrier", 0)]))
        while (packet := await client.packet()) != suback:
            found.append(packet)
    return found + await _rest(client)


async def hang_up(offender):
    """End the connection from this side, and wait until the broker has handled all of it."""
    offender.writer.write_eof()
    await _closed(offender)
    return []


@asynccontextmanager
async def serving_a_bystander():
    """Whatever the offender gets, a subscriber of everything must stay served, and see only valid topics."""
    async with serving() as node, client(node, "bystander") as bystander:
        await bystander.subscribe("#")
        with suppress(AssertionError):  # the test expects the offender to be closed
            yield node
        bystander.send(packets.encode_publish("bystander", b"served"))
        *others, last = await bystander.messages()
        assert last == (0, "bystander", b"served")
        assert all(
            topic and topic.isprintable() and not {"#", "+"} & set(topic) for _, topic, _ in others
        )


@pytest.fixture(autouse=True, params=["own", pytest.param("amqtt", marks=pytest.mark.slow)])
def port(request, monkeypatch):
    if request.param == "amqtt":
        name = request.function.__name__.removeprefix("test_")
        if name in SKIPPED:
            pytest.skip("amqtt refuses MQTT 3.1, and accepts text frames")
        cases = TOLERATED.get(name)
        if cases is not None and (cases is ALL or request.node.callspec.params["name"] in cases):
            monkeypatch.setattr(request.module, "serving", serving_a_bystander)
            monkeypatch.setattr(RawClient, "closed", hang_up)
        monkeypatch.setenv("CONFORMANCE_BROKER", "amqtt-port")
        monkeypatch.setattr(RawClient, "rest", rest_behind_the_node)
