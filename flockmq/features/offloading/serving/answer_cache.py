"""LRU cache of inference answers that disables itself while its hit rate is low. This module does no I/O."""

from __future__ import annotations

from collections import OrderedDict
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from flockmq.features.offloading.limits import (
    CACHE_BYTES_MAX,
    CACHE_HIT_RATE_MIN,
    CACHE_REST,
    CACHE_TRIAL,
)

if TYPE_CHECKING:
    from flockmq.features.offloading.wire.tensors import PackedTensor

OBJECT_BYTES = 200


class AnswerCache:
    """The most recently used answers of one model or stage."""

    def __init__(self) -> None:
        self._answers: OrderedDict[bytes, bytes] = OrderedDict()
        self._size_bytes = 0
        self._requests = 0
        """Number of requests since the cache was enabled or disabled."""
        self._hits = 0
        self.on = True

    def key(self, tensor: PackedTensor, caller: str = "") -> bytes:
        """Count a request, and return a digest of its tensor and caller; empty while the cache is disabled."""
        self._requests += 1
        if (
            self.on
            and self._requests > CACHE_TRIAL
            and self._hits < CACHE_HIT_RATE_MIN * self._requests
        ):
            self.clear()
            self.on = False
        elif not self.on and self._requests > CACHE_REST:
            self.clear()
            self.on = True
        if not self.on:
            return b""
        digest = blake2b(tensor.data, digest_size=16)
        digest.update(msgspec.json.encode((tensor.form, caller)))
        return digest.digest()

    def get(self, key: bytes) -> bytes | None:
        """Return the answer, or None."""
        answer = self._answers.get(key)
        if answer is not None:
            self._hits += 1
            self._answers.move_to_end(key)
        return answer

    def put(self, key: bytes, answer: bytes) -> None:
        """Store an answer, and evict the least recently used answers if the cache is full."""
        if not key or key in self._answers:
            return
        self._answers[key] = answer
        self._size_bytes += len(answer) + OBJECT_BYTES
        while self._size_bytes > CACHE_BYTES_MAX:
            _, evicted = self._answers.popitem(last=False)
            self._size_bytes -= len(evicted) + OBJECT_BYTES

    def clear(self) -> None:
        """Discard all answers and reset the hit statistics, for example after a version change."""
        self._answers.clear()
        self._size_bytes = self._requests = self._hits = 0
