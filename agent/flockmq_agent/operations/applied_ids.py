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
_SITE: Final = "site of operations"
"""The name of the stored value with the site to whose counters the additions were made."""


class AppliedIds:
    """The last `OPERATION_IDS_MAX` pairs of a counter's name and an id, at the device's present site."""

    def __init__(self, stored: StoredValues, site: str) -> None:
        self._stored, self._site = stored, site.encode()
        self._stored_site = stored.restored(_SITE).get("")
        numbered = sorted(
            (int.from_bytes(number), digest) for digest, number in stored.restored(_STORED).items()
        )
        self._digests = dict.fromkeys(digest for _, digest in numbered)
        """Oldest first."""
        self._number = numbered[-1][0] if numbered else 0
        self._outdated: dict[str, None] = {}
        """The keys from a former site, which the next addition deletes."""
        if self._stored_site not in {None, self._site}:
            self._outdated, self._digests = self._digests, {}

    def has(self, counter: str, key: str) -> bool:
        """Return whether an addition with this key was applied."""
        return _digest(counter, key) in self._digests

    def add(self, counter: str, key: str) -> None:
        """Record the key of an addition that was published in this turn."""
        if self._stored_site != self._site:
            for outdated in self._outdated:
                self._stored.set(_STORED + outdated, None)
            self._stored.set(_SITE, self._site)
            self._stored_site = self._site
        self._number += 1
        self._digests[digest := _digest(counter, key)] = None
        self._stored.set(_STORED + digest, self._number.to_bytes(8))
        if len(self._digests) > OPERATION_IDS_MAX:
            del self._digests[oldest := next(iter(self._digests))]
            self._stored.set(_STORED + oldest, None)


def _digest(counter: str, key: str) -> str:
    return blake2b(f"{counter}/{key}".encode(), digest_size=10).hexdigest()
