"""The live feed of one site: one WebSocket for each open page, all with the same frames.

A frame is JSON and is encoded once, however many pages are open. It holds the changes since the previous frame:

    now       this device's monotonic time in milliseconds, which all times in frames refer to
    fleet     records by section and key, null for removed ones (`fleet_view.py`)
    events, seconds, figures    the new entries of the journal
    more      by section, the number of values that were left out
    silent    since when a remote site has been silent; 0 if that is unknown
    full      true if the frame replaces all earlier state

A page that reads too slowly gets no more changes; it gets a full frame once it has caught up. Nothing runs while no
page is open. Updates are made in slices (`steps.py`), so that a large hall does not hold up a command.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec
from aiohttp import WSMsgType, web

from flockmq.features.http.page.fleet_view import FleetView
from flockmq.features.http.page.limits import (
    CPU_FRACTION_MAX,
    FRAMES_MAX,
    PAGES_MAX,
    PING_S,
    UPDATE_S,
    UPDATE_S_MAX,
)
from flockmq.features.http.page.steps import in_slices
from flockmq_agent.world.reducer import World
from flockmq_broker.api.node import wall_ms_of
from flockmq_broker.api.runtime import start_task

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq.features.history.recent_events import EventJournal
    from flockmq_agent.world.snapshot import Snapshot

_MESSAGE_BYTES_MAX: Final = 1_024
"""Size limit of incoming messages. Pages send none."""
_encode: Final = msgspec.json.Encoder().encode


class _PageQueue:
    """The send queue of one open page."""

    def __init__(self, transport: asyncio.Transport | None) -> None:
        self.transport = transport
        self.frames: deque[bytes] = deque()
        self.ready = asyncio.Event()
        self.is_behind = True
        """Whether the page needs a full frame next."""

    def add(self, frame: bytes) -> None:
        if len(self.frames) >= FRAMES_MAX:
            self.frames.clear()
            self.is_behind = True
        if not self.is_behind:
            self.frames.append(frame)
        self.ready.set()


class RemoteWorld(Protocol):
    """The world of another site, whose time stands still while that site is silent."""

    def snapshot(self) -> Snapshot:
        """Return the last known state."""

    def shown_ns(self, now_ns: int) -> int:
        """Return the monotonic time that the snapshot represents."""

    def silent_since_ms(self, now_ns: int) -> int | None:
        """Return when the site was last heard; None if it is not silent."""


class LiveFeed:
    """The live feed of one site.

    Args:
        world: The device's world, or its imported view of a remote site.
        clock: Returns the hybrid clock.
        journal: The site's recent events and latencies.
        on_watched: Called with True when the first page opens, and with False when the last one closes.
        new_view: Returns an empty view.
    """

    def __init__(
        self,
        world: World | RemoteWorld,
        clock: Callable[[], int],
        journal: EventJournal,
        on_watched: Callable[[bool], None],
        new_view: Callable[[], FleetView] = FleetView,
    ) -> None:
        self._world = world
        self._clock = clock
        self._journal = journal
        self._on_watched = on_watched
        self._new_view = new_view
        self._pages: dict[_PageQueue, None] = {}
        self._task: asyncio.Task[None] | None = None
        self._view = new_view()
        self._full: bytes | None = None
        """The cached full frame; None after a change."""
        self._event, self._second_ms = 0, 0
        """The newest event number and latency sample that were sent in a frame."""
        self._spent_s = 0.0
        """CPU time spent since the last frame."""

    @property
    def is_watched(self) -> bool:
        """Whether a page is open."""
        return bool(self._pages)

    async def serve(self, request: web.Request) -> web.WebSocketResponse:
        """Serve one page until it is closed."""
        if len(self._pages) >= PAGES_MAX:
            raise web.HTTPServiceUnavailable(text=f"{PAGES_MAX} dashboards are already open\n")
        socket = web.WebSocketResponse(
            compress=False, heartbeat=PING_S, max_msg_size=_MESSAGE_BYTES_MAX
        )
        await socket.prepare(request)
        page = _PageQueue(request.transport)
        self._open(page)
        sending = start_task(self._send(socket, page), "live page")
        try:
            async for _ in socket:  # answers pings, and ends with the connection
                pass
        finally:
            sending.cancel()
            self._close(page)
        return socket

    async def stop(self, app: web.Application) -> None:
        """Disconnect all pages; they reconnect when the device is back."""
        del app
        for page in list(self._pages):
            if page.transport is not None:
                page.transport.abort()

    # Internals.

    def _open(self, page: _PageQueue) -> None:
        if not self._pages:
            self._on_watched(True)  # noqa: FBT003 - the callback is called by position
            self._task = start_task(self._run(), "live pages")
        self._pages[page] = None

    def _close(self, page: _PageQueue) -> None:
        del self._pages[page]
        if not self._pages and self._task is not None:
            self._task.cancel()
            self._view, self._full = self._new_view(), None
            self._on_watched(False)  # noqa: FBT003 - the callback is called by position

    async def _run(self) -> None:
        while True:
            await self._update()
            for page in self._pages:  # a new page has waited for this update
                page.ready.set()
            spent_s, self._spent_s = self._spent_s, 0.0
            await asyncio.sleep(min(max(UPDATE_S, spent_s / CPU_FRACTION_MAX), UPDATE_S_MAX))

    async def _send(self, socket: web.WebSocketResponse, page: _PageQueue) -> None:
        try:
            while True:
                await page.ready.wait()
                page.ready.clear()
                while page.is_behind or page.frames:
                    began_s = time.thread_time()
                    if page.is_behind:
                        page.is_behind = False
                        frame = self._full_frame()
                    else:
                        frame = page.frames.popleft()
                    await socket.send_frame(frame, WSMsgType.TEXT)
                    self._spent_s += time.thread_time() - began_s
        except ConnectionError:
            return  # `serve` ends as well

    async def _update(self) -> None:
        """Queue a frame with the latest changes for all pages."""
        now_ns, journal = time.monotonic_ns(), self._journal
        events = [event for event in journal.events if event.number > self._event]
        seconds = [second for second in journal.seconds if second.at_ms > self._second_ms]
        shown_ns, clock_ms = now_ns, wall_ms_of(self._clock())
        if isinstance(self._world, World):
            self._world.expire_until(now_ns)  # so that a silent observer watches no zone
        else:
            shown_ns = self._world.shown_ns(now_ns)
            clock_ms -= (now_ns - shown_ns) // 1_000_000
        changes, spent_s = await in_slices(
            self._view.update(self._world.snapshot(), shown_ns, clock_ms)
        )
        self._spent_s += spent_s
        if not (events or seconds or changes):
            return
        self._full = None
        self._event = events[-1].number if events else self._event
        self._second_ms = seconds[-1].at_ms if seconds else self._second_ms
        frame = self._frame(changes, events, seconds, time.monotonic_ns())
        for page in self._pages:
            page.add(frame)

    def _full_frame(self) -> bytes:
        if self._full is None:
            journal, now_ns = self._journal, time.monotonic_ns()
            everything = self._view.everything()
            self._full = self._frame(
                everything, journal.events, journal.seconds, now_ns, is_full=True
            )
        return self._full

    def _frame(
        self,
        fleet: dict[str, dict[str, Any]],
        events: Iterable[tuple[Any, ...]],
        seconds: Iterable[tuple[Any, ...]],
        now_ns: int,
        *,
        is_full: bool = False,
    ) -> bytes:
        frame: dict[str, Any] = {"now": now_ns // 1_000_000, "fleet": fleet}
        new_events, new_seconds = list(events), list(seconds)
        if new_events:
            frame["events"] = new_events
        if new_seconds:
            frame["seconds"] = new_seconds
            frame["figures"] = self._journal.figures
        if any((left_out := self._view.left_out).values()):
            frame["more"] = left_out
        if not isinstance(self._world, World):
            silent_ms = self._world.silent_since_ms(now_ns)
            if silent_ms is not None:
                frame["silent"] = silent_ms
        if is_full:
            frame["full"] = True
        return _encode(frame)
