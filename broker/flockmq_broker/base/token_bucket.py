"""Rate limiting with token buckets, which allow a burst and then a steady rate.

The caller passes the time in, so this module does no I/O and also runs on virtual time.
"""

from flockmq_broker.base.bounded_dicts import store_newest


class TokenBucket:
    """A token bucket that starts full.

    Args:
        capacity: The maximum number of tokens, which is the largest burst.
        per_s: Tokens added per second.
    """

    __slots__ = ("_capacity", "_filled_s", "_per_s", "tokens")

    def __init__(self, capacity: float, per_s: float) -> None:
        self._capacity = capacity
        self._per_s = per_s
        self._filled_s = 0.0
        self.tokens = capacity
        """The tokens available at the last refill, less those spent since. Negative while the bucket is in debt."""

    def refill(self, now_s: float) -> None:
        """Add the tokens for the time since the last refill."""
        self.add(max(0.0, now_s - self._filled_s) * self._per_s)
        self._filled_s = now_s

    def add(self, tokens: float) -> None:
        """Add tokens, up to the capacity."""
        self.tokens = min(self._capacity, self.tokens + tokens)

    def spend(self, tokens: float) -> None:
        """Remove tokens. Spending more than the bucket holds leaves a debt, which later refills repay."""
        self.tokens -= tokens


class TokenBuckets:
    """Limits a rate with a token bucket per address, for example that of new connections or wrong passwords.

    The table of addresses is bounded by LRU eviction; an evicted address starts again with a full bucket.
    """

    def __init__(self, burst: int, per_s: float, addresses_max: int) -> None:
        self._burst = burst
        self._per_s = per_s
        self._addresses_max = addresses_max
        self._buckets: dict[str, TokenBucket] = {}

    def take(self, address: str, now_s: float) -> bool:
        """Take a token, if the address has one."""
        return self.reserve(address, now_s, 0) is not None

    def reserve(self, address: str, now_s: float, wait_s_max: float) -> float | None:
        """Take the address's next token, and return how long until it is due. If that is too long, return None."""
        bucket = self._buckets.pop(address, None) or TokenBucket(self._burst, self._per_s)
        store_newest(self._buckets, address, bucket, self._addresses_max)
        bucket.refill(now_s)
        wait_s = (1 - bucket.tokens) / self._per_s if bucket.tokens < 1 else 0.0
        if wait_s > wait_s_max:
            return None
        bucket.spend(1)
        return wait_s

    def refund(self, address: str) -> None:
        """Give back a token that was taken for a harmless action."""
        if address in self._buckets:
            self._buckets[address].add(1)
