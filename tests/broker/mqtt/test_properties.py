"""Properties that resemble earlier ones are accepted without parsing them, but only if they are valid."""

from random import Random

import pytest

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import properties
from flockmq_broker.mqtt.properties import encode_properties, take_block

TEXTS = ["trace", "a", "", "id-123", "ü"]
OTHERS = [
    (properties.CONTENT_TYPE, "text/plain"),
    (properties.MESSAGE_EXPIRY, 60),
    (properties.TOPIC_ALIAS, 3),
    (properties.PAYLOAD_FORMAT, 1),
    (properties.CORRELATION_DATA, b"\0\1"),
]


def user_property(key, value):
    fields = (len(text.encode()).to_bytes(2, "big") + text.encode() for text in (key, value))
    return bytes((properties.USER_PROPERTY,)) + b"".join(fields)


def outcome(parse, block):
    try:
        return parse(block)
    except MalformedPacket as error:
        return str(error)


def drawn_block(random):
    parts = [user_property(random.choice(TEXTS), random.choice(TEXTS)) for _ in range(3)]
    if random.random() < 0.5:
        parts.append(take_block(encode_properties([random.choice(OTHERS)]), 0)[0])
        random.shuffle(parts)
    return b"".join(parts)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_result_does_not_depend_on_earlier_messages(seed):
    random = Random(seed)
    for _ in range(2_000):
        block = drawn_block(random)
        broken = bytearray(block)
        broken[random.randrange(len(block))] = random.choice([0, 1, 2, 38, 97, 98, 128, 195, 255])
        for each in (block, bytes(broken)):
            expected = outcome(properties._parse_message_properties, each)
            assert outcome(properties.parse_message_properties, each) == expected


def test_known_properties_are_limited():
    for size in range(400):
        properties.parse_message_properties(user_property("k", "x" * size))
    assert len(properties._block_cache) <= 256
