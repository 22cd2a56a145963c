"""Repeats the conformance tests at a device's amqtt, among the slow tests."""

import pytest

from flockmq_broker.mqtt import packets
from tests.broker.server.clients.harness import RawClient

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
    "mqtt_31_is_served": ALL,
    "subprotocol_of_mqtt_3_1_is_accepted": ALL,
    "text_frame_closes": ALL,
}  # fmt: skip
"""The tests, or some of their cases, that amqtt's port fails harmlessly. docs/guide/connect.md describes each kind."""

BARRIER_ID = 54_321
_rest = RawClient.rest


async def rest_behind_the_node(client):
    """amqtt's thread answers pings by itself. Only a SUBACK shows that the node has handled all earlier packets."""
    found, suback = [], (packets.SUBACK, 0, BARRIER_ID.to_bytes(2) + b"\0")
    for _ in range(2):
        client.send(packets.encode_subscribe(BARRIER_ID, [("$barrier", 0)]))
        while (packet := await client.packet()) != suback:
            found.append(packet)
    return found + await _rest(client)


@pytest.fixture(autouse=True, params=["own", pytest.param("amqtt", marks=pytest.mark.slow)])
def port(request, monkeypatch):
    if request.param == "amqtt":
        cases = TOLERATED.get(request.function.__name__.removeprefix("test_"))
        if cases is not None and (cases is ALL or request.node.callspec.params["name"] in cases):
            pytest.skip("amqtt departs from this harmlessly")
        monkeypatch.setenv("CONFORMANCE_BROKER", "amqtt-port")
        monkeypatch.setattr(RawClient, "rest", rest_behind_the_node)
