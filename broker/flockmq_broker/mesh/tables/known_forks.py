"""A device's table of forked streams. `forks.py` announces the forks, and fetches the abandoned branches."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import StreamForks
from flockmq_broker.mesh.limits import FORK_INCARNATIONS_MAX, STREAMS_MAX
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.wire.bundle import Position, Span, Stream


class KnownForks:
    """The latest forks of each stream, and the positions from which this device has entered its incarnations.

    The dictionaries of a stream are replaced and never changed, since the store shares them.
    """

    __slots__ = ("_entered_from", "ends", "unstored")

    def __init__(self, restored: RestoredState) -> None:
        self.ends = {stream: forks.ends for stream, forks in restored.forks.items() if forks.ends}
        self._entered_from: dict[Stream, dict[int, Position]] = {}
        self.unstored: dict[Stream, None] = {}
        """The streams that have changed since the last commit."""
        for stream, (_, entered) in restored.forks.items():
            # The stored position may be before an incarnation, if a large message was in progress.
            reached = restored.passed.get(stream, START)[0]
            self._entered_from[stream] = {n: at for n, at in entered.items() if n <= reached}

    def forget(self, stream: Stream) -> None:
        """Drop what is known of a forgotten stream."""
        self.ends.pop(stream, None)
        self._entered_from.pop(stream, None)
        self.unstored.pop(stream, None)

    def enter(self, stream: Stream, incarnation: int, before: Position) -> None:
        """Record that a stream has jumped from a position to the beginning of an incarnation."""
        self._raise(self._entered_from, stream, incarnation, before)

    def entered_from(self, stream: Stream, incarnation: int) -> Position:
        """Return the position up to which the bundles before an incarnation are accounted for; START if unknown."""
        return self._entered_from.get(stream, {}).get(incarnation, START)

    def learn(self, stream: Stream, incarnation: int, end: Position) -> bool:
        """Record a fork: bundles up to `end` that their origin had lost from its disk when an incarnation began.

        Returns whether the fork is among the latest, and is new or longer than was known.
        """
        has_room = stream in self.ends or len(self.ends) * FORK_INCARNATIONS_MAX < STREAMS_MAX
        return has_room and self._raise(self.ends, stream, incarnation, end)

    def followed(self, stream: Stream, upto: Position) -> list[Span]:
        """Return the ranges up to a stream's position that this device has not skipped at a fork."""
        spans: list[Span] = []
        after = START
        for incarnation, left_at in sorted(self._entered_from.get(stream, {}).items()):
            spans.append((after, left_at))
            after = (incarnation, 0)
        return [span for span in [*spans, (after, upto)] if span[0] < span[1]]

    def take_skipped(self, stream: Stream, end: Position) -> Span | None:
        """Return the range up to `end` that this device has skipped at a fork, or None. Each range is returned once."""
        for incarnation, after in self._entered_from.get(stream, {}).items():
            if after < end < (incarnation, 0):
                self.enter(stream, incarnation, end)
                return after, end
        return None

    def take_unstored(self) -> dict[Stream, StreamForks]:
        """Return all that is known of the streams that have changed."""
        streams, self.unstored = self.unstored, {}
        return {
            stream: StreamForks(self.ends.get(stream, {}), self._entered_from.get(stream, {}))
            for stream in streams
        }

    def _raise(
        self,
        table: dict[Stream, dict[int, Position]],
        stream: Stream,
        incarnation: int,
        to: Position,
    ) -> bool:
        """Raise the position of one of the latest incarnations. Returns whether that has changed the table."""
        old = table.get(stream, {})
        raised = old | {incarnation: max(to, old.get(incarnation, to))}
        new = dict(sorted(raised.items())[-FORK_INCARNATIONS_MAX:])
        if new == old:
            return False
        table[stream], self.unstored[stream] = new, None
        return True
