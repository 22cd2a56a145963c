"""The idempotency keys of the latest additions to counters, by which a repeated addition counts once.

A key is stored in the same commit as its addition, so a kill leaves both or neither.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import OPERATION_IDS_MAX

if TYPE_CHECKING:
    from flockmq_broker.api.node import StoredValues

_STORED: Final = "operation "
"""The prefix of the names of stored values. The name ends with a key's digest, and the value is its serial number."""


class AppliedIds:
    """The last `OPERATION_IDS_MAX` pairs of a counter's name and an id."""

    def __init__(self, stored: StoredValues) -> None:
        self._stored = stored
        numbered = sorted(
            (int.from_bytes(number), digest) for digest, number in stored.restored(_STORED).items()
        )
        self._digests = dict.fromkeys(digest for _, digest in numbered)
        """Oldest first."""
        self._number = numbered[-1][0] if numbered else 0

    def has(self, counter: str, key: str) -> bool:
        """Return whether an addition with this key was applied."""
        return _digest(counter, key) in self._digests

    def add(self, counter: str, key: str) -> None:
        """Record the key of an addition that was published in this turn."""
        self._number += 1
        self._digests[digest := _digest(counter, key)] = None
        self._stored.set(_STORED + digest, self._number.to_bytes(8))
        if len(self._digests) > OPERATION_IDS_MAX:
            del self._digests[oldest := next(iter(self._digests))]
            self._stored.set(_STORED + oldest, None)


def _digest(counter: str, key: str) -> str:
    return blake2b(f"{counter}/{key}".encode(), digest_size=10).hexdigest()
