"""Decides when a device that was frozen has any stop that it may have missed. It does no I/O and reads no clock."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.catch_up import CATCH_UP_S

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


class Thaw:
    """The time after a freeze. A link from before it may be dead, although the device has not noticed that yet.

    Args:
        neighbours: The neighbours to which the device was linked before the freeze.
        now_s: The monotonic time at which the freeze has ended.
    """

    def __init__(self, neighbours: Iterable[str], now_s: float) -> None:
        self._earlier = set(neighbours)
        """The neighbours from before the freeze that have had no new link since."""
        self._ended_s = self._alone_since_s = now_s

    def on_link(self, neighbour: str, now_s: float, *, is_up: bool) -> None:
        """Note that a link has come up or gone down."""
        if is_up:
            self._earlier.discard(neighbour)
        elif neighbour not in self._earlier:
            self._alone_since_s = now_s

    def has_settled(self, now_s: float) -> bool:
        """Return whether the links that died during the freeze are closed, and new ones have had time to form."""
        return now_s >= self._ended_s + CATCH_UP_S

    def is_over(self, links: Mapping[str, bool], now_s: float) -> bool:
        """Return whether the device has caught up, or has been alone for CATCH_UP_S.

        Args:
            links: By present neighbour: whether the device has caught up with it.
            now_s: The monotonic time.
        """
        if not links:
            return now_s >= self._alone_since_s + CATCH_UP_S
        return all(links.values()) and (not self._earlier or self.has_settled(now_s))
