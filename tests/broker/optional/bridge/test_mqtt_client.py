"""Tests when a connection to a foreign broker counts as lost, and what an MQTT 5 broker says about itself."""

import asyncio

import pytest

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.broker_packets import read_connack, read_disconnect, read_puback
from flockmq_broker.optional.bridge.client.mqtt_client import (
    PING_S,
    TIMEOUT_S,
    BrokerRefusedError,
    Client,
)


class Transport:
    """Records whether it is aborted."""

    aborted = False

    def write(self, data):
        pass

    def is_closing(self):
        return self.aborted

    def get_extra_info(self, name):
        return None

    def get_write_buffer_size(self):
        return 0

    def abort(self):
        self.aborted = True

    def set_write_buffer_limits(self, **_):
        pass


@pytest.mark.parametrize("was_suspended", [False, True])
async def test_silent_broker_counts_as_lost_unless_this_device_was_suspended(was_suspended):
    client = Client(b"", handler=None)
    transport = client._transport = Transport()
    now_s = asyncio.get_running_loop().time()
    client._send_ping(None)
    client._last_received_s = client._pinged_s = now_s - TIMEOUT_S - PING_S
    client._ping_due_s = now_s - 17 if was_suspended else now_s
    client._keep_alive()
    if client._ping is not None:
        client._ping.cancel()
    assert transport.aborted is not was_suspended


async def test_abandoned_connection_pings_no_more_even_if_its_loss_is_never_reported():
    client = Client(b"", handler=None)
    client._transport = Transport()
    client._keep_alive()
    client.abandon()
    assert client._ping.cancelled()


class IgnoreAll:
    """Ignores what the broker sends."""

    def packet(self, kind, flags, body):
        raise AssertionError("not for the handler")

    def lost(self):
        pass


async def answered(*answers):
    """Return an MQTT 5 client that got these bytes, after which the connection closed."""

    client = Client(packets.encode_connect("a" * 200, 30, mqtt5=True), IgnoreAll())
    client.connection_made(Transport())
    for data in answers:
        client.data_received(data)
    client.connection_lost(None)
    return client


LIMITS = [(p.RECEIVE_MAXIMUM, 3), (p.MAXIMUM_PACKET_SIZE, 500), (p.REASON_STRING, "fine")]


async def test_connack_has_the_brokers_limits():
    client = await answered(packets.encode_connack(0, LIMITS, session_present=True))
    assert client.mqtt5
    assert client.session_present
    assert client.connack[2:] == (3, 500, True, 2, "fine", True, 0)
    others = b"\x24\1\x25\0\x28\1\x29\1\x2a\0\x12\0\1x\x26\0\1a\0\1b\x1c\0\1y"
    assert read_connack(b"\0\0" + p.with_length(others))[2:] == (
        0xFFFF,
        0xFFFFFFFF,
        False,
        1,
        "",
        True,
        0,
    )
    for invalid in (b"", b"\x21\0\0", b"\x27\0", b"\x7f\0", b"\x1f\0\5x"):
        with pytest.raises(MalformedPacket):
            read_connack(b"\0\0" + p.with_length(invalid) if invalid else b"\0\0")


@pytest.mark.parametrize(
    ("code", "text", "is_for_a_message"),
    [
        (0x8B, "server shutting down (0x8b): 'bye\\n'", False),
        (0x90, "topic name invalid (0x90): 'bye\\n'", True),
    ],
)
async def test_reason_of_a_disconnect_is_reported_in_words(code, text, is_for_a_message):
    client = await answered(packets.encode_connack(0, ()), packets.encode_disconnect(code, "bye\n"))
    assert client.failure == f"the broker disconnects: {text}"
    assert client.closed_by_broker is is_for_a_message


async def test_reason_of_a_refused_connection_is_reported_in_words():
    client = await answered(packets.encode_connack(0x87, [(p.REASON_STRING, "no")]))
    with pytest.raises(
        BrokerRefusedError, match=r"refuses the connection: not authorized \(0x87\): 'no'"
    ):
        client.ready.result()


def test_short_answers_mean_success():
    assert read_puback(b"\1\2") == (0x102, 0)
    assert read_puback(b"\1\2\x97") == read_puback(b"\1\2\x97\0") == (0x102, 0x97)
    assert read_disconnect(b"") == (0, "")
    assert read_disconnect(b"\x8e") == (0x8E, "")
