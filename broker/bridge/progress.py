"""What the gateways of one bridge tell each other about the messages that they have sent; no I/O.

It travels in their claims (`claims.py`): the streams that have moved on lately, and all of them while another gateway
speaks. One that stands by speaks when it starts, and when it is stuck at a message that nobody has reported. A gateway
that has never heard another one says nothing, so it costs the mesh nothing.

A gateway tells only what it has sent itself. If that came back to it, it would skip the messages of a device whose
clock was set back, since they have the clocks of earlier ones.
"""

from __future__ import annotations

from typing import Final

from flockmq.broker.bridge.sent_clocks import Ranges, SentClocks

__all__ = ["Progress"]

UNTOLD_MAX: Final = 200
"""Messages after which the others are told at once. If this gateway dies, they repeat these, and those in flight."""


class Progress:
    """What one gateway knows. `stored` is what `ranges` returned before it restarted."""

    def __init__(self, stored: Ranges) -> None:
        self._own = SentClocks()
        self._own.merge(stored)
        self._by_others = SentClocks()
        """Only this makes a message superfluous: what this gateway has sent is known exactly, from its log."""
        self._moved: tuple[set[str], set[str]] = set(), set()
        """Streams that have moved on since the last claim, and before it: one claim may be lost."""
        self._untold = 0
        self.has_others = False
        """Whether another gateway was heard since the start."""

    def on_sent(self, stream: str, clock: int) -> None:
        """Note that the broker has a message, and all before it in its stream that this gateway had."""
        self._own.add(stream, clock, clock)
        self._moved[0].add(stream)
        self._untold += 1

    def on_claim(self, ranges: Ranges) -> None:
        """Note what another gateway says."""
        self.has_others = True
        self._by_others.merge(ranges)

    def is_sent_by_another(self, stream: str, clock: int) -> bool:
        """Return whether another gateway has reported a message."""
        return self._by_others.includes(stream, clock)

    @property
    def is_due(self) -> bool:
        """Whether the others should be told before the next regular claim."""
        return self.has_others and self._untold >= UNTOLD_MAX

    def tell(self, *, everything: bool) -> Ranges:
        """Return what the next claim says."""
        latest, before = self._moved
        self._moved, self._untold = (set(), latest), 0
        if not self.has_others:
            return {}
        return self._own.ranges(None if everything else latest | before)

    def ranges(self) -> Ranges:
        """Return all that this gateway has sent."""
        return self._own.ranges()
