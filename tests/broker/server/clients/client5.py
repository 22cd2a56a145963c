"""A raw MQTT 5 client: sends exactly the bytes given, and parses what it receives."""

from contextlib import asynccontextmanager

from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.mqtt.properties import encode_variable
from tests.broker.server.clients.harness import RawClient, socket_to

ANY = frozenset(properties._TYPES)


def connect5(
    client_id="c",
    *,
    clean=True,
    keep_alive_s=0,
    values=(),
    will=None,
    will_values=(),
    will_block=None,
    login=None,
):
    """Encode a CONNECT; `values` and `will_values` are properties, `will` is (topic, payload, qos, retained).

    `will_block` are encoded properties of the will, with their length.
    """
    flags, payload = 2 * clean, string_field(client_id)
    if will is not None:
        topic, message, qos, retained = will
        flags |= 4 | qos << 3 | retained << 5
        payload += will_block or properties.encode_properties(will_values)
        payload += string_field(topic)
        payload += len(message).to_bytes(2, "big") + message
    if login is not None:
        flags |= 0xC0
        payload += string_field(login[0]) + len(login[1]).to_bytes(2, "big") + login[1]
    head = string_field("MQTT") + bytes((5, flags)) + keep_alive_s.to_bytes(2, "big")
    body = head + properties.encode_properties(values) + payload
    return b"\x10" + encode_variable(len(body)) + body


def publish5(topic, payload=b"x", qos=0, *, packet_id=0, retained=False, values=(), block=None):
    """Encode a PUBLISH; `block` are encoded properties with their length."""
    block = properties.encode_properties(values) if block is None else block
    return packets.publish_frame(
        qos << 1 | retained, string_field(topic), payload, packet_id, block
    )


def subscribe5(*filters, packet_id=1, values=()):
    """Encode a SUBSCRIBE of (filter, options) pairs."""
    body = packet_id.to_bytes(2, "big") + properties.encode_properties(values)
    body += b"".join(string_field(name) + bytes((options,)) for name, options in filters)
    return b"\x82" + encode_variable(len(body)) + body


def ack(packet_type, packet_id, code=0):
    return packets.encode_ack(packet_type, packet_id, code)


class Client5(RawClient):
    """`connack` is (session present, reason code, properties)."""

    connack = (False, 0, {})

    async def connect(self, *arguments, **options):
        self.send(connect5(*arguments, **options))
        body = await self.expect(packets.CONNACK)
        values = properties.parse_properties(properties.take_block(body, 2)[0], ANY)
        self.connack = bool(body[0]), body[1], values
        return self.connack

    async def subscribe(self, *filters, values=()):
        """Subscribe to (filter, options) pairs. Returns the reason codes."""
        self.send(subscribe5(*filters, values=values))
        return list((await self.expect(packets.SUBACK))[3:])

    async def publish(self):
        """Return the next packet, a PUBLISH: flags, topic, payload, packet id and properties, in order."""
        kind, flags, body = await self.packet()
        assert kind == packets.PUBLISH, (kind, flags, body)
        return self.parse(flags, body)

    def parse(self, flags, body):
        end = 2 + int.from_bytes(body[:2], "big")
        topic, packet_id = body[2:end].decode(), 0
        if flags & 6:
            packet_id, end = int.from_bytes(body[end : end + 2], "big"), end + 2
        block, end = properties.take_block(body, end)
        values, at = [], 0
        while at < len(block):
            identifier = block[at]
            value, at = properties._read_value(block, at)
            values.append((identifier, value))
        return flags, topic, body[end:], packet_id, values

    async def messages(self):
        """Return what `publish` returns of all messages that arrive before the answers to two pings."""
        return [
            self.parse(flags, body)
            for kind, flags, body in await self.rest()
            if kind == packets.PUBLISH
        ]

    async def disconnected(self):
        """Return the reason code of the DISCONNECT that the broker sends before it closes."""
        *_, (kind, _, body) = await self.closed()
        assert kind == packets.DISCONNECT, kind
        return body[0]


@asynccontextmanager
async def client5(node, client_id="c", **options):
    """Connect an MQTT 5 client."""
    async with socket_to(node) as raw:
        client = Client5(raw.reader, raw.writer)
        assert (await client.connect(client_id, **options))[1] == 0
        yield client
