"""Remembers the neighbours whose release is too old for a link, so that they are rarely dialled, and are reported."""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest

PAUSE_S: Final = 30.0
"""How long such a neighbour is not dialled after its last hello. Only another hello can show that it has been
upgraded, so dialling cannot end for good. An upgrade takes longer than this. The value is an estimate."""
REPORTED_S: Final = 2 * PAUSE_S
"""How long it is reported after its last hello. While it runs, the next hello comes within this time."""


class _Refusal(NamedTuple):
    release: str
    reason: str
    at_s: float


class OutdatedNeighbours:
    """The last `count_max` neighbours that were refused for their release."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._refusals: dict[str, _Refusal] = {}

    def add(self, peer: str, release: str, reason: str) -> None:
        """Note that a neighbour's hello has just been refused."""
        refusal = _Refusal(release, reason, time.monotonic())
        store_newest(self._refusals, peer, refusal, self._count_max)

    def forget(self, peer: str) -> None:
        """Forget a neighbour, since it has been upgraded."""
        self._refusals.pop(peer, None)

    def pause(self, peer: str) -> tuple[float, str] | None:
        """Return for how many more seconds a neighbour is not to be dialled, and why; None if it may be."""
        refusal = self._refusals.get(peer)
        if refusal is None:
            return None
        left_s = refusal.at_s + PAUSE_S - time.monotonic()
        return (left_s, refusal.reason) if left_s > 0 else None

    def releases(self) -> dict[str, str]:
        """Return the release of each neighbour that was refused lately."""
        since_s = time.monotonic() - REPORTED_S
        return {peer: each.release for peer, each in self._refusals.items() if each.at_s > since_s}
