"""The tail of a device's own stream, which stays on its disk although neighbours have it."""

from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
from flockmq_broker.mesh.wire.bundle import RELIABLE, START, Header, encode_header

BUNDLES_MAX = 64


def test_tail_is_never_too_short_and_moves_by_a_sixteenth_of_its_length():
    log, starts = BundleLog(), []
    for sequence in range(1, BUNDLES_MAX + 10):
        header = Header("o", RELIABLE, 1, sequence, 1, 5, 0, 10, None)
        log.add(EncodedBundle(header, encode_header(header), bytes(10), None, 0))
        starts.append(log.tail_start(("o", RELIABLE), 1 << 20, BUNDLES_MAX))
    assert starts == [START] * BUNDLES_MAX + [(1, 1)] * 4 + [(1, 5)] * 4 + [(1, 9)]
