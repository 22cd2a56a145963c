"""Durations as people write them."""

import pytest

from flockmq_broker.base.values.durations import parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90s", 90), ("15m", 900), ("1h30m", 5400), ("1.5H", 5400), (" 7 days ", 604_800)],
)
def test_duration_is_read(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["", "60", "h", "1M", "1,5h", "-1h", "1h30", "0s", "9999999d"])
def test_anything_else_is_refused(text):
    with pytest.raises(ValueError, match="duration"):
        parse_duration(text)
