"""Detects duplicate node ids: checks that a new connection does not use the name of another live device.

Most connections become links at once, and `manager.py` chooses between them and existing ones. These are connections:

- from a process that already has a link here;
- from a version that does not send its boot number;
- from a process that started after the last one with its name, whose link was lost recently: the device has restarted.

For any other connection the mesh searches for another device with that name. If one answers, the newcomer is notified
that its name is taken, and its connection is closed. If none answers, the newcomer becomes the link, and the old
connection is closed.

A device must answer within ANSWER_S. A device that is too busy may lose its link to the duplicate, and is then treated
as the newcomer. Both ends of a connection may be waiting for each other in this check, so each sends its boot number at
once.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.admission.name_search import boot_frame, decode_boot

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.server.ingress import Pipe

RESTART_S: Final = 60.0
"""If a device connects from a newer process within this time of losing its link, it is assumed to have restarted. A
small computer boots in 40 s."""
ANSWER_S: Final = 0.5
"""Timeout of the check. A device on the same network answers in milliseconds, and a busy one or one behind a radio in a
tenth of a second. A restarting device has closed its connections long before, so it does not wait for this timeout. The
value is an estimate."""
LEAVE_S: Final = 1.0
"""How long a rejected newcomer has to close the connection before this device closes it."""
PENDING_MAX: Final = 64
"""Maximum concurrent checks, equal to the maximum number of links. Further connections are not checked."""


class LinkTable(Protocol):
    """The links of the node."""

    def __contains__(self, peer: str) -> bool: ...

    def drop(self, peer: str) -> None:
        """Close the link to a neighbour, if there is one."""

    def link_frame(self, peer: str, pipe: Pipe, frame: bytes) -> None:
        """Pass on a frame."""

    def request_flush(self) -> None:
        """End this turn with a flush."""


@dataclass(slots=True, eq=False)
class _Pending:
    """A connection that is being checked."""

    peer: str
    pipe: Pipe
    attach: Callable[[], None]
    """Makes the connection a link, or closes it if there is a better one."""
    boot: int = 0
    first_frame: bytes = b""
    """The frame with the boot number; the mesh gets it as well."""
    timer: asyncio.TimerHandle | None = None


class NameCheck:
    """Checks one device's new connections for duplicate node ids.

    Args:
        mesh: The mesh.
        links: The links of the same device.
    """

    def __init__(self, mesh: Mesh, links: LinkTable) -> None:
        self._mesh = mesh
        self._links = links
        self._pending: dict[Pipe, _Pending] = {}
        self._lost: dict[str, tuple[int, float]] = {}
        """By name: the boot number of the neighbour whose link was lost last, and the time of the loss."""

    def add(self, peer: str, pipe: Pipe, attach: Callable[[], None]) -> None:
        """Check a new connection, then call `attach` to make it a link."""
        if not self._mesh.has_neighbours or len(self._pending) >= PENDING_MAX:
            attach()
            return
        pending = self._pending[pipe] = _Pending(peer, pipe, attach)
        pending.timer = asyncio.get_running_loop().call_later(ANSWER_S, self._accept, pending)
        pipe.send([boot_frame(self._mesh.boot, taken=False)])

    def on_frame(self, pipe: Pipe, frame: bytes) -> None:
        """Handle a frame from a connection that is not a link yet."""
        pending = self._pending.get(pipe)
        if pending is None or pending.boot:
            return
        boot = decode_boot(frame)
        if boot is None:
            return
        pending.first_frame = frame
        peer = pending.peer
        if boot in (0, self._mesh.neighbours.boot_of(peer)) or self._has_restarted(peer, boot):
            self._accept(pending)
            return
        is_pending = self._is_search_pending(peer, boot)
        pending.boot = boot
        if not is_pending:
            self._mesh.neighbours.search_name(peer, boot, time.monotonic_ns())
            self._links.request_flush()

    def link_down(self, peer: str) -> None:
        """Remember when a link was lost, before the mesh forgets its boot number."""
        loss = self._mesh.neighbours.boot_of(peer), time.monotonic()
        store_newest(self._lost, peer, loss, PENDING_MAX)

    def on_answer(self, peer: str, boot: int, *, name_taken: bool) -> None:
        """Handle the result of the mesh's search for another device with this name."""
        for pending in list(self._pending.values()):
            if (pending.peer, pending.boot) == (peer, boot):
                if name_taken:
                    self._reject(pending)
                else:
                    self._accept(pending)

    def remove(self, pipe: Pipe) -> None:
        """Forget a connection that has closed."""
        pending = self._pending.get(pipe)
        if pending is not None:
            self._forget(pending)

    def close(self) -> None:
        """Close all connections that are being checked."""
        for pending in list(self._pending.values()):
            self._forget(pending)
            pending.pipe.close()

    def _has_restarted(self, peer: str, boot: int) -> bool:
        lost_boot, lost_s = self._lost.get(peer, (boot, 0.0))
        was_lost_recently = peer not in self._links and time.monotonic() - lost_s < RESTART_S
        return was_lost_recently and boot > lost_boot

    def _accept(self, pending: _Pending) -> None:
        self._forget(pending)
        if pending.boot and pending.boot != self._mesh.neighbours.boot_of(pending.peer):
            self._links.drop(pending.peer)  # the old connection of a device that does not answer
        pending.attach()
        if pending.first_frame:
            self._links.link_frame(pending.peer, pending.pipe, pending.first_frame)

    def _reject(self, pending: _Pending) -> None:
        self._forget(pending)
        pending.pipe.send([boot_frame(self._mesh.boot, taken=True)])
        asyncio.get_running_loop().call_later(LEAVE_S, pending.pipe.close)

    def _forget(self, pending: _Pending) -> None:
        del self._pending[pending.pipe]
        if pending.timer is not None:
            pending.timer.cancel()
        if pending.boot and not self._is_search_pending(pending.peer, pending.boot):
            self._mesh.neighbours.cancel_name_search(pending.peer, pending.boot)

    def _is_search_pending(self, peer: str, boot: int) -> bool:
        """Return whether another connection waits for the same answer."""
        return any((other.peer, other.boot) == (peer, boot) for other in self._pending.values())
