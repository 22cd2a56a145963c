"""Turns that each write one expiring record of a table."""

from random import Random

from flockmq_broker.mesh.events import MeshChanges
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry

CLOCK = 1_800_000_000_000 << 16


def turn(number):
    topic = f"flock/v1/home/table/{Random(number).randbytes(16).hex()}/receiver"
    record = b'{"distance_m": %d, "rssi": -71.5, "variance": 0.31}' % number
    entry = RetainedEntry(0, CLOCK + number, "a", record, 1, b"\2\0\0\0\3")
    return MeshChanges(retained={topic: entry}, retained_expiries={topic: CLOCK + 9 + number})
