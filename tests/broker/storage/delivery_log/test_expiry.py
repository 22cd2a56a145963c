"""Expired messages make room in a full log before any message is lost."""

import pytest

from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.storage.delivery_log import clock
from flockmq_broker.storage.delivery_log.entry import LogEntry
from tests.broker.storage.delivery_log.logs import Stored, numbered

BYTES_MAX = 1_000_000


@pytest.fixture
def a_minute_later(monkeypatch):
    def jump():
        later_ns, later_ms = clock.time.time_ns() + 60 * 10**9, clock._running_ms() + 60_000
        monkeypatch.setattr(clock, "_running_ms", lambda: later_ms)
        monkeypatch.setattr(clock.time, "time_ns", lambda: later_ns)

    return jump


def overfill(stored, cursor, origin="a"):
    """Log ten commands, each followed by a lasting message and by pictures that expire within a minute."""
    for number in range(10):
        stored.add([number], cursor)
        pictures = [(30, numbered(10 * number + each, 20_000)) for each in range(6)]
        for seconds, payload in [(3600, numbered(number)), *pictures]:
            lasts = with_expiry(seconds)
            entry = LogEntry(0, 0, b"", "t", payload, 1, origin, number, properties=lasts)
            stored.log.append([cursor], entry)
    stored.checkpoint()
    assert stored.segments.size_bytes > BYTES_MAX


async def read_valid(cursor):
    payloads = []
    while entries := (await cursor.read(cursor.position)).entries:
        cursor.advance(entries)
        payloads += [each.payload for each in entries if not each.has_expired]
    assert (cursor.waiting, cursor.waiting_bytes) == (0, 0)
    return payloads


@pytest.mark.parametrize("restarts", [False, True])
async def test_expired_pictures_make_room_for_commands(tmp_path, a_minute_later, restarts):
    expected = [numbered(number) for number in range(10) for _ in range(2)]
    with Stored(tmp_path, log_bytes_max=BYTES_MAX) as stored:
        overfill(stored, stored.cursor())
        a_minute_later()
        await stored.upkeep.enforce_limits()
        assert stored.segments.size_bytes < BYTES_MAX
        assert stored.cursor().waiting_bytes < BYTES_MAX
        if not restarts:
            assert (await read_valid(stored.cursor()), stored.log.losses) == (expected, [])
            return
        stored.log.store_counts()
        stored.commit()
    with Stored(tmp_path, log_bytes_max=BYTES_MAX) as stored:
        assert (await read_valid(stored.cursor()), stored.log.losses) == (expected, [])


async def test_messages_from_a_migrated_window_keep_their_payloads(tmp_path, a_minute_later):
    with Stored(tmp_path, log_bytes_max=BYTES_MAX) as stored:
        cursor = stored.cursor()
        overfill(stored, cursor, origin="")
        a_minute_later()
        await stored.upkeep.enforce_limits()
        assert all(each.payload for each in (await cursor.read(cursor.position)).entries)


async def test_own_events_and_superseded_counts_make_room_for_orders(tmp_path, a_minute_later):
    event, count = "flock/v1/home/obstacle/a/1", "flock/v1/home/count/a/people"
    with Stored(tmp_path, log_bytes_max=BYTES_MAX) as stored:
        cursor = stored.cursor()
        for number in range(30):
            stored.add([number], cursor)
            for topic in (event, count):
                payload = numbered(number + 100 * len(topic), 30_000)
                stored.log.append([cursor], LogEntry(0, 0, b"", topic, payload, 1, "a", number))
        stored.retained[count] = payload
        stored.add([30], cursor, size=750_000)  # so that all that can go must go
        stored.checkpoint()
        a_minute_later()
        await stored.upkeep.enforce_limits()
        got = await read_valid(cursor)
        assert [each for each in got if len(each) == 100] == list(map(numbered, range(30)))
        assert payload in got
        assert stored.log.losses == []
