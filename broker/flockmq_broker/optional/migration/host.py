"""The device services that session migration uses: sessions, version vectors, messaging, storage and tasks."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.wire.bundle import PRIORITIES, RELIABLE, START
from flockmq_broker.optional.migration.limits import POLL_S
from flockmq_broker.optional.migration.reconciled_values import ReconciledValues
from flockmq_broker.optional.migration.wire import NUMBER_MAX
from flockmq_broker.server.links.manager import LINKS_MAX
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.merging.history import StreamGap
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

_PREFIX: Final = "moving "
"""Prefix of this package's stored values, which share a namespace with those of the delivery log."""


class MigrationError(Exception):
    """A session cannot be fetched now. The source still has the whole session."""


class MigrationDeclinedError(MigrationError):
    """The other device responded with an error, usually because the session changed during the transfer."""


async def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Poll a condition for at most `seconds`, and return whether it became true."""
    until_s = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= until_s:
            return False
        await asyncio.sleep(POLL_S)
    return True


class MigrationHost:
    """The services of one device, shared by all components of session migration.

    Args:
        mesh: The device's mesh.
        router: The device's sessions.
        values: The values that were stored with the delivery log.
        settle: Ends the turn. Returns whether sessions then have exactly the messages that the mesh has passed.
        saved: Returns when all changes so far survive a power cut, or raises `StoreFailed`.
        gaps: Returns the number of gaps that the mesh has given up repairing.
        on_merged: Called when a session has taken the messages of another session or of a replica.
    """

    def __init__(
        self,
        mesh: Mesh,
        router: Router,
        values: dict[str, bytes],
        settle: Callable[[], bool],
        saved: Callable[[], Awaitable[None]],
        gaps: Callable[[], int],
        on_merged: Callable[[Session], None],
    ) -> None:
        self.device, self.router, self.log, self.mesh = router.device, router, router.log, mesh
        self.settle, self.saved, self.gaps, self.on_merged = settle, saved, gaps, on_merged
        self.reconciled = ReconciledValues(mesh)
        self.linked: set[str] = set()
        """The neighbours whose links are up."""
        self.lost_neighbours: deque[str] = deque(maxlen=LINKS_MAX)
        """The most recent neighbours whose links went down and have not come up again."""
        self.is_joining = False
        """Whether the device is joining a fleet, so that it does not know yet which messages it will skip."""
        self._values = {name: value for name, value in values.items() if name.startswith(_PREFIX)}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def vector(self) -> VersionVector:
        """Return this device's current version vector. Call `settle` first."""
        return self.mesh.progress.positions()

    def holes(self) -> list[StreamGap]:
        """Return the messages below this device's vector that are missing, and are delivered if they turn up."""
        return [
            (stream, *hole)
            for stream, holes in self.mesh.progress.holes().items()
            for hole in holes
        ]

    def stream_positions(self) -> VersionVector:
        """Return the version vector up to which this device will never deliver a message again.

        Unlike `vector`, it also covers own messages that were sent but not stored before the process was killed.
        """
        vector, boot_position = self.mesh.progress.positions(), (self.mesh.incarnation, 0)
        for priority in range(PRIORITIES):
            stream = self.device, priority << 1 | RELIABLE
            vector[stream] = max(vector.get(stream, boot_position), boot_position)
        return vector

    def reaches(self, vector: VersionVector, other: VersionVector) -> bool:
        """Return whether `vector` covers `other`, apart from the streams that this device has forgotten."""
        behind = [
            stream for stream, at in other.items() if at[1] and vector.get(stream, START) < at
        ]
        if not all(self.mesh.progress.may_have_forgotten(origin) for origin, _ in behind):
            return False
        return not behind or self.mesh.progress.positions().keys().isdisjoint(behind)

    async def catch_up_to(self, vector: VersionVector, seconds: float) -> bool:
        """Wait until the sessions have all messages up to a vector, and return whether they did in time.

        The device is settled on return.

        Raises:
            MigrationError: The device does not settle, because large messages are being delivered continuously.
        """
        has_all = await wait_until(lambda: self.reaches(self.stream_positions(), vector), seconds)
        if not await wait_until(self.settle, seconds):
            raise MigrationError(
                "session transfer timed out: large messages are still being delivered"
            )
        return has_all

    def epoch_above(self, epoch: int) -> int:
        """Return an epoch above `epoch`. It follows the hybrid clock, so later claims win if clocks are right."""
        return min(max(epoch + 1, self.router.ingress.clock()), NUMBER_MAX)

    def lose(
        self, name: str, messages: int, cause: LossCause, since_ms: int = 0, to_ms: int = 0
    ) -> None:
        """Record that a client lost messages between two wall times, which default to now.

        If `messages` is 0, their number is unknown.
        """
        now_ms = self.log.entries.clock.now_ms()
        self.log.lose(
            CursorKind.CLIENT, name, messages, (since_ms or now_ms, to_ms or now_ms), cause
        )
        self.router.ingress.request_flush()

    def send(self, payload: bytes, to: str = "", deadline_s: float = 0.0) -> bool:
        """Send a message to one device or to all, hidden from clients. Return False if the mesh is full."""
        now_ns, lifetime_ms = time.monotonic_ns(), int(deadline_s * 1000)
        try:
            self.mesh.publish(
                CLIENTS_TOPIC, payload, now_ns, Policy(qos=1, to=to, lifetime_ms=lifetime_ms)
            )
        except MeshFullError:
            return False
        self.router.ingress.request_flush()
        return True

    def store(self, kind: str, name: str, value: object) -> None:
        """Store a value in the same commit as the sessions and the log. None deletes the value."""
        encoded = None if value is None else msgspec.msgpack.encode(value)
        self.log.entries.set_value(f"{_PREFIX}{kind} {name}", encoded)
        self.router.ingress.request_flush()

    def take_stored(self, kind: str, value_type: object) -> Iterator[tuple[str, Any]]:
        """Yield the names and values of one kind that were stored before the start, skipping corrupt ones."""
        prefix = f"{_PREFIX}{kind} "
        for name in [name for name in self._values if name.startswith(prefix)]:
            try:
                value = msgspec.msgpack.decode(self._values.pop(name), type=value_type)
            except ValueError:
                logger.error("ignoring the corrupt stored value %r", name)
            else:
                yield name.removeprefix(prefix), value

    def spawn(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Start a task that is cancelled when the device stops."""
        task = start_task(coroutine, f"{self.device} moving sessions")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self._is_closed:
            task.cancel()
        return task

    def close(self) -> None:
        """Cancel all tasks."""
        self._is_closed = True
        for task in self._tasks:
            task.cancel()

    async def wait_closed(self) -> None:
        """Return when the cancelled tasks have ended."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
