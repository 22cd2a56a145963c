"""Notices when a command stops, falls back or goes on, and records that.

The command has been published by then. Only references are taken at that moment; the record is made a little later, and
handed to its store. A command that keeps changing uses up the minute's budget: its records
become brief, and then only its last change is kept, with the number of the others.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from flockmq.features.hall.stops.records import StopRecord, StopsQuery
from flockmq.features.hall.stops.scene import scene_of, search_surroundings
from flockmq.features.history.limits import STOPS_BYTES_MAX
from flockmq_agent.core.optional_names.stops import StoredStop
from flockmq_agent.world.values.floor_values import FloorMoment
from flockmq_broker.api.runtime import give_way

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.hall.stops.records import State
    from flockmq_agent.core.parts.events import CommandPublishedEvent, ReleasedEvent
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import Request

MINUTE_BYTES_MAX: Final = 48_000
"""The budget of a minute. With SQLite's overhead it is 320 MB a day (measured), which an SD card survives for years."""
DETAILED_BYTES_MAX: Final = 32_000
"""The part of the budget for records with inputs and scene: a stop every five seconds in a busy aisle."""
RELEASES_BYTES_MAX: Final = 8_000
"""By how much releases may exceed the budget, so that a command's chatter does not displace them: about thirty."""
PAUSE_S: Final = 0.02
"""The pause before each record is made, in which the node sends the command to other devices."""
WAITING_MAX: Final = 64
"""Changes that wait for their record: eight of each command."""
_NUMBERS: Final = re.compile(r"(?<![\w-])-?[\d.]+")
"""Ages and coordinates, whose change does not make another reason."""


class StopStore(Protocol):
    """Where records are kept: the history's file, or memory."""

    def add_stop(self, stop: StoredStop) -> None:
        """Keep a record."""

    async def read_stops(self, before_ms: int, count: int) -> list[StoredStop]:
        """Return the newest records before a time, oldest first."""


class _Change(NamedTuple):
    record: StopRecord
    event: CommandPublishedEvent
    moment: FloorMoment


class StopLog:
    """The stops of one device.

    Args:
        world: The device's world.
        frame: The frame of its `[floor]`.
        recorder: Stores the records.
        wall_ms: Returns milliseconds since 1970.
    """

    def __init__(
        self, world: World, frame: str, recorder: StopStore, wall_ms: Callable[[], int]
    ) -> None:
        self._world, self._frame = world, frame
        self._recorder, self._wall_ms = recorder, wall_ms
        self._states: dict[str, tuple[bool, str]] = {}
        """By topic: whether the command stops, and the reason for its fallback."""
        self._newest: dict[str, CommandPublishedEvent] = {}
        self._waiting: deque[_Change] = deque()
        self._changed = asyncio.Event()
        self._deferred: dict[str, StopRecord] = {}
        """By topic: the last change for which there was no room."""
        self._used_bytes = 0
        self._renewal_s = 0.0

    def on_command(self, event: CommandPublishedEvent) -> None:
        """Note a command's message, if it is a change."""
        self._newest[event.topic] = event
        situation = event.is_stop, event.why and _NUMBERS.sub("#", event.why)
        if situation == self._states.get(event.topic):
            return
        self._states[event.topic] = situation
        self._note(event)

    def on_release(self, release: ReleasedEvent) -> None:
        """Note who has released the robot, with the state of each command. Call this before it takes effect."""
        for event in self._newest.values():
            self._note(event, release.by)

    def _note(self, event: CommandPublishedEvent, released_by: str = "") -> None:
        state: State = "fallback" if event.why else "stop" if event.is_stop else "go"
        model = event.result.model if event.result else ""
        record = StopRecord(
            self._wall_ms(),
            event.topic,
            state,
            event.value,
            event.why,
            model,
            released_by=released_by,
        )
        if len(self._waiting) >= WAITING_MAX:
            self._defer(self._waiting.popleft().record)
        self._waiting.append(_Change(record, event, self._moment_of(event)))
        self._changed.set()

    async def run(self) -> None:
        """Make the records, one at a time, until cancelled."""
        while True:
            await self._changed.wait()
            while self._waiting:
                await asyncio.sleep(PAUSE_S)
                if self._has_details(self._waiting[0].record):
                    for _ in search_surroundings(
                        self._waiting[0].moment
                    ):  # the moment keeps the result
                        await give_way()
                self._record(self._waiting.popleft())
            self._changed.clear()

    def tick(self) -> None:
        """Renew the budget if its minute is over. Call about once a second."""
        if time.monotonic() >= self._renewal_s:
            self._renew()

    def flush(self) -> None:
        """Record all that waits, since the device stops."""
        while self._waiting:
            self._record(self._waiting.popleft())
        self._renew()

    async def answer(self, request: Request) -> bytes:
        """Answer a `StopsQuery` with a list of records."""
        query = msgspec.json.decode(request.payload, type=StopsQuery)
        deferred_stops = [
            StoredStop(record.at_ms, msgspec.json.encode(record))
            for record in self._deferred.values()
        ]
        stops = await self._recorder.read_stops(query.before_ms, query.count)
        stops += [stop for stop in deferred_stops if stop.at_ms < query.before_ms]
        contents = deque((stop.content for stop in stops), query.count)
        size = sum(map(len, contents))
        while size > STOPS_BYTES_MAX:
            size -= len(contents.popleft())
        return b"[%s]" % b",".join(contents)

    def _moment_of(self, event: CommandPublishedEvent) -> FloorMoment:
        """Return the floor from which a result was computed; for a fallback, the present one."""
        basis = event.result.basis if event.result else None
        used = next(iter(basis.moments.values()), None) if basis else None
        if used and not event.why:
            return used
        world, frame = self._world, used.floor.frame if used else self._frame
        return FloorMoment(
            world.floors(), frame, world.device, time.monotonic_ns(), world.floor_state.own_pose
        )

    def _has_details(self, record: StopRecord) -> bool:
        return record.state != "go" and self._used_bytes < DETAILED_BYTES_MAX

    def _record(self, change: _Change) -> None:
        record = self._replacing_deferred(change.record)
        if self._has_details(record) and self._store(_detailed(record, change), DETAILED_BYTES_MAX):
            return
        bytes_max = MINUTE_BYTES_MAX + (RELEASES_BYTES_MAX if record.released_by else 0)
        if not self._store(_brief(record), bytes_max):
            self._defer(record)

    def _replacing_deferred(self, record: StopRecord) -> StopRecord:
        """Return a record that replaces the deferred one of its topic, and counts that one as skipped."""
        deferred_record = self._deferred.pop(record.topic, None)
        return (
            record
            if deferred_record is None
            else replace(record, skipped=deferred_record.skipped + 1)
        )

    def _defer(self, record: StopRecord) -> None:
        self._deferred[record.topic] = _brief(self._replacing_deferred(record))

    def _store(self, record: StopRecord, bytes_max: int) -> bool:
        content = msgspec.json.encode(record)
        if self._used_bytes + len(content) > bytes_max:
            return False
        self._used_bytes += len(content)
        self._recorder.add_stop(StoredStop(record.at_ms, content))
        return True

    def _renew(self) -> None:
        self._used_bytes, self._renewal_s = 0, time.monotonic() + 60
        for record in self._deferred.values():
            self._store(record, MINUTE_BYTES_MAX)
        self._deferred.clear()


def _brief(record: StopRecord) -> StopRecord:
    return replace(record, is_brief=record.state != "go")


def _detailed(record: StopRecord, change: _Change) -> StopRecord:
    result, moment = change.event.result, change.moment
    if result is not None:
        inputs = {
            name: [float(f"{float(x):.6g}") for x in values]
            for name, values in result.inputs.items()
        }
        age_ms = max(moment.now_ns - result.filled_ns, 0) // 1_000_000
        record = replace(record, inputs=inputs, inputs_age_ms=age_ms)
    needs = list(result.basis.moments) if result and result.basis else []
    scene = scene_of(moment, needs, change.event.age_max_ms)
    return replace(record, scene=scene) if scene.pose or scene.zones else record
