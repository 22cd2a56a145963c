"""What clients choose cannot forge or garble a line of the log."""

from flockmq_broker.base.logs import get_logger


def test_unprintable_characters_are_escaped(caplog):
    get_logger("flockmq_broker.test").warning("dropping %s: %d%%", "Jörg\u2028b\u202e\n%s\x1b", 5)
    assert caplog.messages == ["dropping Jörg\\u2028b\\u202e\\n%s\\x1b: 5%"]
