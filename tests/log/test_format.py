"""A log in the first version of the format opens whole. Its files must never be written again."""

import shutil
from pathlib import Path

from flockmq.broker.log.losses import Cause
from tests.log.logs import Stored

STORED = Path(__file__).parent.parent / "data" / "delivery-log"
"""A complete segment, an open one, a journal and the database, of a device that was killed."""
AT_MS = 1_800_000_000_000


async def test_first_format_is_read(tmp_path):
    shutil.unpack_archive(STORED / "state.tar.gz", tmp_path)
    with Stored(tmp_path) as stored:
        assert [each.is_complete for each in stored.segments.all] == [True, False]
        ((name, lost, cause),) = [(x.name, x.messages, x.cause) for x in stored.log.losses]
        assert (name, lost, cause) == ("hub", 2, Cause.LOG_FULL)
        reader = stored.reader("hub")
        assert reader.waiting == 28
        found = []
        while entries := (await reader.read(0)).entries:
            reader.advance(entries)
            found += entries
    assert [
        (e.position, e.at_ms, e.topic, e.payload, e.qos, e.origin, e.clock, e.retained, e.via)
        for e in found
    ] == [
        (n + 1, AT_MS + 5000, f"t/{n}", b"%d" % n, n % 3, "a", 100 + n, n % 2 == 1, n % 4)
        for n in range(2, 30)
    ]
    assert {each.properties for each in found} == {b"\x01\x01"}
