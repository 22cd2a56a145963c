"""What is remembered of sensors between their readings."""

from flockmq.features.hourly_counts import ledger
from flockmq.features.hourly_counts.ledger import HourlyLedger


def test_reading_that_is_used_stays_when_there_are_too_many(tmp_path, monkeypatch):
    monkeypatch.setattr(ledger, "READINGS_PER_DEVICE_MAX", 2)
    kept = HourlyLedger(tmp_path / "hours.json", lambda _hour, _counts: {})
    before = [kept.replace("visitors", name, (at,)) for at, name in enumerate("abaca")]
    assert before == [None, None, (0,), None, (2,)]
