"""Per-address rate limiting with token buckets, for example for new connections or wrong passwords.

Each address has a token bucket, which allows a burst and then a steady rate. The table of addresses is bounded; an
evicted address starts again with a full bucket.
"""


class TokenBuckets:
    """One token bucket per address, with LRU eviction."""

    def __init__(self, burst: int, per_s: float, addresses_max: int) -> None:
        self._burst = float(burst)
        self._per_s = per_s
        self._addresses_max = addresses_max
        self._buckets: dict[str, tuple[float, float]] = {}  # tokens, and the time of that count

    def take(self, address: str, now_s: float) -> bool:
        """Take a token, if the address has one."""
        tokens, then_s = self._buckets.pop(address, (self._burst, now_s))
        tokens = min(self._burst, tokens + (now_s - then_s) * self._per_s)
        allowed = tokens >= 1
        self._buckets[address] = (tokens - allowed, now_s)
        if len(self._buckets) > self._addresses_max:
            del self._buckets[next(iter(self._buckets))]
        return allowed

    def refund(self, address: str) -> None:
        """Give back a token that was taken for a harmless action."""
        if address in self._buckets:
            tokens, then_s = self._buckets[address]
            self._buckets[address] = (min(self._burst, tokens + 1), then_s)
