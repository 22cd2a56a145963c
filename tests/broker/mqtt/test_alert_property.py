"""The mark that commands of rules carry, in properties that other devices may have damaged."""

import pytest

from flockmq_broker.mqtt.user_properties.alert import AlertMark, read_mark

MARK = AlertMark("gas-1", "lot-1", "lot-2", "air", "on", 0)


def test_mark_is_read_as_it_was_written():
    assert read_mark(MARK.encoded()) == MARK


@pytest.mark.parametrize(
    "properties",
    [
        MARK.encoded()[:-1],
        MARK.encoded()[:8],
        b"\xff" + MARK.encoded(),
        b"\x26\x00\x05alert\x00\x02\xff\xfe",
    ],
)
def test_malformed_properties_have_no_mark(properties):
    assert read_mark(properties) is None
