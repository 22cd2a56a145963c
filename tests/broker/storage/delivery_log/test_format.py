"""A log in the first version of the format opens whole. Its files must never be written again."""

import pytest
from msgspec.structs import astuple

from bench.common.archives import unpack
from flockmq_broker.optional.bridge.outbound.gaps import GapFiller
from flockmq_broker.storage.delivery_log.entry import decode_entries
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.storage.store.records import decode_record
from tests.broker.storage.delivery_log.logs import Stored
from tests.support.paths import DATA

STORED = DATA / "delivery-log"
"""A complete segment, an open one, a journal and the database, of a device that was killed."""
AT_MS = 1_800_000_000_000


async def test_first_format_is_read(tmp_path):
    unpack((STORED / "state.tar.gz").read_bytes(), tmp_path)
    with Stored(tmp_path) as stored:
        assert [each.is_complete for each in stored.segments.all] == [True, False]
        ((name, lost, cause),) = [(x.name, x.messages, x.cause) for x in stored.log.losses]
        assert (name, lost, cause) == ("hub", 2, LossCause.LOG_FULL)
        cursor = stored.cursor("hub")
        assert cursor.waiting == 28
        found = []
        while entries := (await cursor.read(0)).entries:
            cursor.advance(entries)
            found += entries
    assert [
        (e.position, e.at_ms, e.topic, e.payload, e.qos, e.origin, e.clock, e.retained, e.via)
        for e in found
    ] == [
        (n + 1, AT_MS + 5000, f"t/{n}", b"%d" % n, n % 3, "a", 100 + n, n % 2 == 1, n % 4)
        for n in range(2, 30)
    ]
    assert {each.properties for each in found} == {b"\x01\x01"}


def test_entry_of_a_gateway_or_a_sensor_is_read():
    (entry,) = decode_entries(b"\x91\x9f\1\2\xc4\1\1\xa1t\xc4\0\1\xa1a\3\xc2\0\xc4\0\xc2\4\5\6")
    assert (entry.clock, entry.incarnation, entry.run, entry.bundle) == (3, 4, 5, 6)


@pytest.mark.parametrize(
    ("notes", "found"),
    [
        ([["barn", [1, 2], [3, 4], AT_MS, 1]], [("barn", (1, 2), (3, 4), AT_MS, 1, [])]),
        (["damaged"], []),
    ],
)
def test_gaps_of_a_bridge_are_read_after_a_kill(tmp_path, notes, found):
    with Stored(tmp_path) as stored:
        stored.cursor().store_notes(notes)
        assert stored.commit()
    with Stored(tmp_path) as stored:
        gaps = GapFiller(stored.log, stored.cursor(), None, None)
        assert [astuple(each.missed) for each in gaps.all] == found


def test_record_whose_entries_refer_to_its_own_bundles_is_read():
    record = (
        "92de0002a36f776e919405920101c40168c42061207061796c6f6164207468617420697320686572"
        "65206f6e6c79206f6e6365a36c7a34c42e43000000ff009291c437919f0102c40101a174c4202f00"
        "0df00501a16103c200c400c200000081a3656e64c40102c0"
    )
    changes, sessions = decode_record(bytes.fromhex(record))
    (entry,) = decode_entries(*sessions.log.batches)
    assert (entry.topic, entry.payload) == ("t", changes.own[0].body)
    assert sessions.log.values == {"end": b"\2"}
