"""Limits how fast a file's chunks are requested, with a token bucket.

The rate follows the latency of the chunks, so an idle and fast link is used faster. A slow or busy link gets a fixed
rate, of which each source's window takes what the link can carry (`chunk_source.py`). A small fetch always gets the
highest rate.

An empty bucket allows no request until it has tokens for BURST_CHUNKS, so a rate-limited fetch sends few queries, each
for several chunks. The bucket is small, so a busy device that requests late does not catch up. A device that is much
too late backs off after the next burst, for a multiple of the delay. The time is passed in as `now_ns`.

This is not the broker's `TokenBucket`, because a fetch sleeps until `next_ns` and must then find exactly BURST_CHUNKS.
That takes integer arithmetic: with fractional tokens, rounding would leave the burst one chunk short.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.models.limits import (
    BURST_CHUNKS,
    LATE_NS,
    PACE_BYTES_PER_S,
    PACE_CHUNKS_MAX,
    PACE_MIN_NS,
    PACE_S_MAX,
    REST_FACTOR,
    REST_MAX_NS,
)

if TYPE_CHECKING:
    from flockmq_agent.models.file_digests import FileDigests

_S: Final = 1_000_000_000
_WEIGHT: Final = 2
"""Smoothing divisor of the interval between chunks: each chunk moves it halfway to what its latency allows.

It must adapt quickly, since a whole fetch has only dozens of chunks.
"""


class ChunkRateLimit:
    """The token bucket of one fetch. Tokens are measured in nanoseconds of refill time."""

    __slots__ = (
        "_allowed_ns",
        "_empty_ns",
        "_is_small",
        "_rest_ns",
        "_slowest_ns",
        "chunk_ns",
        "next_ns",
    )

    def __init__(self, content: FileDigests, now_ns: int, *, is_small: bool = False) -> None:
        self._is_small = is_small
        bytes_per_s = max(PACE_BYTES_PER_S, content.size_bytes // PACE_S_MAX)
        self._slowest_ns = PACE_MIN_NS if is_small else content.chunk_bytes * _S // bytes_per_s
        self.chunk_ns = self._slowest_ns
        """The present interval between two chunks."""
        self._allowed_ns = self._slowest_ns
        """The chunk interval that measured latencies allow. It applies after the next request, to keep `next_ns`."""
        self._empty_ns = now_ns - BURST_CHUNKS * self.chunk_ns
        """Time when the bucket was empty. It has been filling since."""
        self._rest_ns = 0
        """The back-off: how long refilling pauses after the next request."""
        self.next_ns = now_ns
        """Time when chunks may be requested again."""

    def chunks(self, now_ns: int) -> int:
        """Return how many chunks may be requested now."""
        if now_ns < self.next_ns:
            return 0
        self._empty_ns = max(self._empty_ns, now_ns - PACE_CHUNKS_MAX * self.chunk_ns)
        return (now_ns - self._empty_ns) // self.chunk_ns

    def on_chunk(self, latency_ns: int) -> None:
        """Adapt the rate to the time between a chunk's request and its arrival, so that about one is in transit."""
        wanted_ns = min(max(latency_ns, PACE_MIN_NS), self._slowest_ns)
        self._allowed_ns += (wanted_ns - self._allowed_ns) // _WEIGHT

    def end_wait(self, now_ns: int) -> None:
        """Note that a wait has ended. If it ended late, the device or its machine is busy.

        The next burst is still allowed, since a device that is always late would otherwise never finish. A pause
        follows.
        """
        late_ns = now_ns - self.next_ns
        if late_ns >= LATE_NS and not self._is_small:
            self._rest_ns = min(late_ns * REST_FACTOR, REST_MAX_NS)

    def spend(self, chunks: int, now_ns: int) -> None:
        """Count requested chunks."""
        if chunks:
            self._empty_ns += chunks * self.chunk_ns + self._rest_ns
            self._rest_ns, self.chunk_ns = 0, self._allowed_ns
        if now_ns - self._empty_ns < self.chunk_ns:
            self.next_ns = self._empty_ns + BURST_CHUNKS * self.chunk_ns
