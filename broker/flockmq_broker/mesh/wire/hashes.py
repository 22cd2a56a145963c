"""64-bit hashes of topics and entries: BLAKE2b with a digest of 8 bytes.

The hash of a whole map or version vector is the sum of its entries' hashes modulo 2^64, so a changed entry updates it
in constant time. Collisions can be produced on purpose with 2^32 tries; the protocol must tolerate them.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import CACHED_CHARACTERS_MAX, ENTRY_HASHES_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Position, Stream

HASH_MASK: Final = (1 << 64) - 1
"""The mask that truncates a hash, or a sum of hashes, to 64 bits."""


def text_hash(text: str) -> int:
    """Return the 64-bit hash of a text."""
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big")


def shortened(topic: str) -> str:
    """Return a topic's key for bounded tables: the topic itself, or its hash if the topic is long."""
    return topic if len(topic) <= CACHED_CHARACTERS_MAX else f"#{text_hash(topic)}"


@lru_cache(ENTRY_HASHES_MAX)
def entry_hash(stream: Stream, position: Position, low_water: Position) -> int:
    """Return the 64-bit hash of a digest entry."""
    return text_hash(f"{stream[0]}\0{stream[1]}\0{position}\0{low_water}")
