"""Queues what the broadcast trees (`tree.py`) have to tell one neighbour: IHAVE, GRAFT and PRUNE."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import STREAMS_MAX
from flockmq_broker.mesh.tables.recent_bundles import RecentBundles

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header, Stream

COPIES_KEPT_MS: Final = 700
"""A copy that finds no room in a frame for this long is only announced. A repair would have been quicker by then."""
COPIES_BYTES_MAX: Final = 128 * 1024
"""The limit for the copies that wait for one neighbour: enough for 32 origins (`COPIED_BYTES_MAX`)."""


class Announcements:
    """The Plumtree messages that wait for a frame to one neighbour."""

    __slots__ = ("_ihaves", "_ready_ns", "are_due", "copies", "due_ns", "tree_changes")

    def __init__(self) -> None:
        self.due_ns: int | None = None
        """When to send the queued announcements (IHAVE) if nothing else is sent before."""
        self._ready_ns: int | None = None
        """The earliest time at which the announcements may piggyback on another frame."""
        self.are_due = False
        """Whether the announcements are due, and wait only for space in a frame."""
        self._ihaves: dict[Stream, tuple[Header, int]] = {}
        self.copies = RecentBundles(COPIES_KEPT_MS, COPIES_BYTES_MAX)
        """The updates that are sent whole when their announcements are due, because packets are being lost."""
        self.tree_changes: dict[str, bool] = {}
        """By origin: True to send GRAFT, False to send PRUNE."""

    def queue(self, stream: Stream, header: Header, hops: int, ready_ns: int, due_ns: int) -> bool:
        """Queue the announcement of a stream's newest bundle. Return whether it is due before all others.

        From `ready_ns` on the announcement piggybacks on any other frame; at `due_ns` it is sent alone.
        """
        self._ihaves[stream] = header, hops
        if self.are_due:
            return False
        if self._ready_ns is None or ready_ns < self._ready_ns:
            self._ready_ns = ready_ns
        if self.due_ns is None or due_ns < self.due_ns:
            self.due_ns = due_ns
            return True
        return False

    def check(self, now_ns: int) -> None:
        """Mark the queued announcements as due once they may be sent."""
        if self._ready_ns is not None and now_ns >= self._ready_ns:
            self.are_due, self._ready_ns, self.due_ns = True, None, None

    def take_tree_changes(self) -> list[tuple[str, bool]]:
        """Return and clear the queued GRAFT and PRUNE messages."""
        taken, self.tree_changes = list(self.tree_changes.items()), {}
        return taken

    def take(self) -> dict[Stream, tuple[Header, int]]:
        """Return and clear the streams to announce, with the header and hops of their newest bundles."""
        taken, self._ihaves, self.are_due = self._ihaves, {}, False
        return taken

    def queue_tree_change(self, origin: str, *, eager: bool) -> None:
        """Queue a GRAFT (eager) or PRUNE for an origin; bounded, in case the neighbour does not read."""
        if origin in self.tree_changes or len(self.tree_changes) < STREAMS_MAX:
            self.tree_changes[origin] = eager
