"""A store alone, in the state that a day of short-lived keys leaves: its map and buckets are full of tombstones.

Each new key is written, expires three seconds later, and evicts the oldest tombstone from the map.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import closing
from random import Random
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import with_expiry
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, TRANSIENT_MARK
from flockmq_broker.mesh.events import MeshChanges
from flockmq_broker.mesh.limits import COMPACTED_TOMBSTONES_MAX, RETAINED_ENTRIES_MAX
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.storage.store.commits import SYNC_S
from flockmq_broker.storage.store.state_store import Store

if TYPE_CHECKING:
    from bench.wear.image import Image

__all__ = ["new_keys"]

KEYS_PER_S: Final = 10
LIFETIME_S: Final = 3
_RECORD: Final = b'{"distance": 3.42, "rssi": -71.5, "ttl_s": 3}'


async def new_keys(image: Image, seconds: float) -> None:
    """Commit each new key in a turn of its own, and save as often as a device does."""
    chance = Random(1)
    tombstones = deque(_new_tombstone(chance) for _ in range(RETAINED_ENTRIES_MAX))
    compacted = [(1 + each, chance.getrandbits(63), 0) for each in range(COMPACTED_TOMBSTONES_MAX)]
    with closing(Store(image.path)) as store:
        store.boot()
        store.commit(MeshChanges(retained=dict(tombstones), graves=compacted))
        store.save()
        with image.measuring(lambda: store.meter.total_bytes):
            for _ in range(round(seconds / SYNC_S)):
                for _ in range(round(SYNC_S * KEYS_PER_S)):
                    await asyncio.sleep(1 / KEYS_PER_S)
                    tombstones.append(_new_tombstone(chance))
                    store.commit(_turn(tombstones))
                store.save()


def _new_tombstone(chance: Random) -> tuple[str, RetainedEntry]:
    """Return a new topic, and the tombstone that its record will leave."""
    topic = f"flock/v1/home/table/irk:{chance.randbytes(16).hex()}/rx-0"
    return topic, RetainedEntry(0, wall_ms() << LOGICAL_BITS | TRANSIENT_MARK, "rx-0", b"", 1)


def _turn(tombstones: deque[tuple[str, RetainedEntry]]) -> MeshChanges:
    """Write the newest key, let an earlier one expire, and evict the oldest."""
    changes, (topic, entry) = MeshChanges(), tombstones[-1]
    changes.retain(topic, entry._replace(payload=_RECORD, properties=with_expiry(LIFETIME_S)))
    changes.retained_expiries[topic] = entry.clock + (LIFETIME_S * 1000 << LOGICAL_BITS)
    changes.retain(*tombstones[-1 - LIFETIME_S * KEYS_PER_S])
    topic, entry = tombstones.popleft()
    changes.retain(topic, None)
    changes.graves.append((entry.clock, text_hash(topic), 0))
    return changes
