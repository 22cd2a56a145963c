"""Async iterators over changes to the world, so that programs need not poll snapshots.

When the program asks for the next change, a stream compares the current snapshot with the previous one. A slow program
therefore misses only values that have been replaced, and no backlog builds up.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Self, TypeAlias, cast
from weakref import WeakSet

from flockmq_agent.world.kinds.registry import MERGED_KINDS
from flockmq_agent.world.snapshot import Heard, Seen, Snapshot
from flockmq_agent.world.values.newest_readings import fields_of
from flockmq_broker.api.runtime import wait_for_event

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_agent.world.reducer import World

ChangeKind: TypeAlias = Literal[
    "reading",
    "obstacle",
    "result",
    "alert",
    "status",
    "model",
    "count",
    "task",
    "setting",
    "object",
    "zone",
]
"""The kinds of value that can change: sensor readings, obstacles, model results, rule alerts, and so on."""
_FIELDS: Final[dict[ChangeKind, str]] = {
    "reading": "all_readings",
    "obstacle": "obstacles",
    "result": "inferences",
    "alert": "alerts",
    "status": "status",
    "model": "models",
    **{cast("ChangeKind", kind.classes[0]): kind.field for kind in MERGED_KINDS.values()},
    "setting": "settings",
}
"""The field of `Snapshot` with the values of each kind."""
_FLOOR_KINDS: Final[tuple[ChangeKind, ...]] = ("object", "zone")
"""The kinds of change that a stream yields only on explicit request, since they may occur with every scan."""
EXPIRY_S: Final = 1.0
"""Polling interval for obstacle expiry, which no message announces."""


class Change(NamedTuple):
    """One value of the world that has changed."""

    kind: ChangeKind
    key: Any
    """The value's key as in `Snapshot`, such as (device, name) for a reading, or (frame, name) for a zone."""
    value: Any
    """The new value; None if it was removed. A reading is a dictionary."""


class ChangeStream:
    """The current state of the fleet, followed by each change to it.

    `Device.changes` returns the stream; read it with `async for`. A slow program gets only the newest value for each
    key. The stream ends when it is closed, when its `async with` block ends, or when the device stops.

    Args:
        world: The world.
        kinds: The kinds of change to return.
    """

    kinds: tuple[ChangeKind, ...]

    def __init__(self, world: World, kinds: tuple[ChangeKind, ...]) -> None:
        self.kinds = kinds
        self._world = world
        self._seen: Snapshot | None = None
        self._waiting: deque[Change] = deque()
        self._changed = asyncio.Event()
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._closed:
            self._changed.clear()
            if not self._waiting:
                self._world.expire_until(time.monotonic_ns())
                before, self._seen = self._seen, self._world.snapshot()
                self._waiting.extend(_changes(before, self._seen, self.kinds))
            if self._waiting:
                return self._waiting.popleft()
            await wait_for_event(self._changed, self._wait_s())
        raise StopAsyncIteration

    def _wait_s(self) -> float:
        """Return how long the stream may sleep before it must check for expired values."""
        expiry_ns = self._world.next_floor_expiry_ns
        return (
            EXPIRY_S
            if expiry_ns is None
            else min((expiry_ns - time.monotonic_ns()) / 1e9, EXPIRY_S)
        )

    def close(self) -> None:
        """End the stream."""
        self._closed = True
        self._changed.set()

    def notify(self) -> None:
        """Wake the stream to check the world for changes. The device calls this method."""
        self._changed.set()


class WorldChanges:
    """The open change streams of one world.

    Args:
        world: The world.
        subscribe: The node's `subscribe`. It is called only when the first stream opens, as most devices have none.
    """

    def __init__(self, world: World, subscribe: Callable[[Callable[[Any], None]], None]) -> None:
        self._world = world
        self._subscribe = cache(lambda: subscribe(lambda _: self.notify()))
        self._open: WeakSet[ChangeStream] = WeakSet()
        self._is_closed = False

    def stream(self, kinds: tuple[ChangeKind, ...]) -> ChangeStream:
        """Open a stream of the given kinds of change; by default, of all kinds except objects and zones."""
        if unknown := [kind for kind in kinds if kind not in (*_FIELDS, *_FLOOR_KINDS)]:
            raise ValueError(
                f"{unknown[0]!r} is not a kind of change; choose from {', '.join((*_FIELDS, *_FLOOR_KINDS))}"
            )
        stream = ChangeStream(self._world, kinds or tuple(_FIELDS))
        self._subscribe()
        self._open.add(stream)
        if self._is_closed:
            stream.close()
        return stream

    def notify(self) -> None:
        """Wake all streams, because the world may have changed."""
        for stream in self._open:
            stream.notify()

    def close(self) -> None:
        """End all streams. Streams opened later end immediately."""
        self._is_closed = True
        for stream in self._open:
            stream.close()


def _changes(
    before: Snapshot | None, now: Snapshot, kinds: tuple[ChangeKind, ...]
) -> Iterator[Change]:
    for kind in kinds:
        if kind in _FLOOR_KINDS:
            if before is None or before.floors is not now.floors:
                yield from _floor_changes(kind, before, now)
            continue
        old = {} if before is None else getattr(before, _FIELDS[kind])
        new = getattr(now, _FIELDS[kind])
        if old is new:
            continue
        for key in old.keys() - new.keys():
            yield Change(kind, key, None)
        for key, value in new.items():
            if old.get(key) is not value:
                message = _unwrap(value)
                yield Change(kind, key, fields_of(message) if kind == "reading" else message)


def _floor_changes(kind: ChangeKind, before: Snapshot | None, now: Snapshot) -> Iterator[Change]:
    """Yield the objects that have come, gone or moved, or the zones whose objects or coverage have changed."""
    of = _objects if kind == "object" else _zones
    old, new = {} if before is None else of(before), of(now)
    for key in old.keys() - new.keys():
        yield Change(kind, key, None)
    for key, (value, essence) in new.items():
        if key not in old or old[key][1] != essence:
            yield Change(kind, key, value)


def _objects(world: Snapshot) -> dict[Any, tuple[object, object]]:
    """Return each object by id, with its rounded position and observers. Only these are compared for changes."""
    return {
        key: (
            floor_object,
            (round(floor_object.x_m, 2), round(floor_object.y_m, 2), floor_object.observers),
        )
        for key, floor_object in world.objects.items()
    }


def _zones(world: Snapshot) -> dict[Any, tuple[object, object]]:
    return {
        (frame, name): (zone, (zone.only_kinds, {occupant.id for occupant in zone.objects}))
        for frame, floor in world.floors.items()
        for name, zone in floor.zones.items()
    }


def _unwrap(value: object) -> Any:
    """Return the published message without its `Heard` or `Seen` wrapper."""
    if isinstance(value, Heard):
        return value.message
    return value.event if isinstance(value, Seen) else value
