"""Calls the parts of one device, and keeps the failure of one from all others.

Decides the order: parts start, listen and report as they were added, and stop the other way round.
On failure: an exception in a part is a bug. It is logged, and the part is named in the list of problems. A task or a
start that has failed is repeated after a pause; any other function is called again at the next occasion.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.core.parts.base import Batch
from flockmq_agent.core.problems.finding import Found
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.values.redaction import reason_of, traceback_of
from flockmq_broker.topics.contract import READING_MS, TABLE, classify

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from types import TracebackType

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.interfaces.observer import Observer
    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.parts.base import Drills, Part
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.node.node import Node
    from flockmq_broker.security.trust import TlsAt
    from flockmq_broker.services.rpc.calls import Calls
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["Home", "Parts"]

logger = get_logger(__name__)

PAUSE_S: Final = 1.0
"""Before a task that has failed runs again. It doubles with each failure in a row."""
PAUSE_S_MAX: Final = 60.0
"""So a task that always fails costs little. A part's failures are logged this often at most. Guess."""
TASKS_S: Final = 5.0
"""How long `stop` waits for the tasks. All end at once, except those of a sensor with a bare `except`."""


class Home(NamedTuple):
    """What each part is created with."""

    config: Config
    node: Node
    world: World
    here: LocalDevice
    calls: Calls
    tls: TlsAt | None
    """The device's identity, if it has one."""
    sensors: Mapping[str, Sensor]
    """By name, which is empty for one without."""
    observer: Observer | None
    parts: Parts
    """Finds the parts before this one, and passes events on."""


@dataclass(slots=True)
class _Guard:
    """One part and its failures. As a context manager it notes exceptions, and lets the caller go on."""

    device: str
    name: str
    part: Part
    tasks: list[asyncio.Task[None]]
    is_cancelled: bool = False
    """Not `Task.cancelling`, which a task group that has failed leaves set before Python 3.13."""
    failures: int = 0
    reason: str = ""
    log_at_s: float = 0.0

    def __enter__(self) -> Part:
        return self.part

    def __exit__(
        self, kind: object, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.note(error)
        return True

    def note(self, error: BaseException) -> None:
        """Count a failure."""
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        self.failures += 1
        self.reason = reason_of(error)
        if (now_s := time.monotonic()) >= self.log_at_s:
            self.log_at_s = now_s + PAUSE_S_MAX
            logger.error("%s: %s has failed: %s", self.device, self.name, traceback_of(error))

    def call(self, function: Callable[..., None], *arguments: object) -> None:
        """Call a function of the part."""
        with self:
            function(*arguments)

    async def start(self) -> None:
        """Start the part and its tasks."""
        self.is_cancelled = False
        await self.part.start()
        for name, run in self.part.runs().items():
            self.spawn(name, partial(self.repeat, run))

    def spawn(self, name: str, run: Callable[[], Any]) -> None:
        """Start a task that belongs to the part."""
        self.tasks.append(asyncio.create_task(run(), name=f"{self.device} {name}"))

    async def repeat(self, run: Callable[[], Awaitable[None]], pause_s: float = 0.0) -> None:
        """Run a function after a pause, and again until it ends without failing."""
        while not self.is_cancelled:
            if pause_s:
                await asyncio.sleep(pause_s)
            began_s = time.monotonic()
            try:
                return await run()
            except Exception as error:  # noqa: BLE001 - whatever it is, the others go on
                self.note(error)
            has_worked = time.monotonic() - began_s > PAUSE_S_MAX
            pause_s = PAUSE_S if has_worked else min(max(PAUSE_S, 2 * pause_s), PAUSE_S_MAX)
        return None


class Parts:
    """The parts of one device. Most methods call those of the same name of all parts.

    Args:
        world: Its world, which gets each message before them.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._guards: dict[str, _Guard] = {}
        self._listeners: dict[str | type, list[tuple[_Guard, Callable[..., None]]]] = {}

    def add(self, name: str, part: Part) -> None:
        """Add a part, before the start.

        Raises:
            ValueError: It listens to a topic class that does not exist.
        """
        guard = self._guards[name] = _Guard(self._world.device, name, part, [])
        for what, listener in part.listens().items():
            if isinstance(what, str) and all(row.name != what for row in TABLE):
                raise ValueError(f"{name} listens to {what}, which is no class of topics.md")
            self._listeners.setdefault(what, []).append((guard, listener))

    def get(self, name: str) -> Any:
        """Return a part by its name in `PARTS`; None if the device does not have it."""
        guard = self._guards.get(name)
        return None if guard is None else guard.part

    async def start(self) -> None:
        """Start all parts."""
        for guard in self._guards.values():
            try:
                await guard.start()
            except Exception as error:  # noqa: BLE001 - whatever it is, the others go on
                guard.note(error)
                guard.spawn(guard.name, partial(guard.repeat, guard.start, PAUSE_S))

    def cancel(self, name: str) -> None:
        """Cancel the tasks of one part."""
        guard = self._guards[name]
        guard.is_cancelled = True
        for task in guard.tasks:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all tasks, and stop all parts."""
        for name in self._guards:
            self.cancel(name)
        if tasks := [task for guard in self._guards.values() for task in guard.tasks]:
            _, others = await asyncio.wait(tasks, timeout=TASKS_S)
            for task in others:
                logger.error("%s does not end; does it suppress CancelledError?", task.get_name())
        for guard in reversed(self._guards.values()):
            with guard as part:
                await part.stop()

    def deliver(self, batch: Sequence[Delivered]) -> None:
        """Apply messages to the world, and pass each on with what that did."""
        now_ns = time.monotonic_ns()
        if batch[0].made_ns and now_ns - batch[0].made_ns > READING_MS * 1_000_000:
            # Readings that were kept through an outage are for subscribers: no rule or model must take them for news.
            batch = [message for message in batch if classify(message.topic).name != "sensor"]
        outcomes, listeners = self._world.apply_batch(batch, now_ns), self._listeners
        if Batch in listeners:
            self.tell(Batch(batch, outcomes))
        for message, outcome in zip(batch, outcomes, strict=True):
            for guard, listener in listeners.get(classify(message.topic).name, ()):
                try:
                    listener(message, outcome)
                except Exception as error:  # noqa: BLE001 - `with` would cost two calls for each message
                    guard.note(error)

    def tell(self, event: object) -> None:
        """Pass on one of the events of `base.py`."""
        for guard, listener in self._listeners.get(type(event), ()):
            try:
                listener(event)
            except Exception as error:  # noqa: BLE001 - as above
                guard.note(error)

    def is_heard(self, event: type) -> bool:
        """Return whether a part listens to such events."""
        return event in self._listeners

    def report(self, report: dict[str, Any]) -> None:
        """Add to the report."""
        for guard in self._guards.values():
            with guard as part:
                part.report(report)

    def problems(self) -> list[Found]:
        """Return the problems that parts name, and the parts that have failed."""
        found: list[Found] = []
        for name, guard in self._guards.items():
            with guard as part:
                found += part.problems()
            if guard.failures:
                what = f"{name} has failed because of a bug, and goes on"
                do = "report the traceback in the device's log"
                found.append(
                    Found("part", what, guard.reason, do, about=name, times=guard.failures)
                )
        return found

    def resources(self, resources: Resources) -> Resources:
        """Return the resources with the fields of all parts."""
        for guard in self._guards.values():
            with guard as part:
                resources = part.resources(resources)
        return resources

    def names(self) -> Mapping[str, set[str]] | None:
        """Return the names in use, for any topic class; None if a part cannot say, so nothing may be deleted."""
        found: defaultdict[str, set[str]] = defaultdict(set)
        for guard in self._guards.values():
            failures = guard.failures
            with guard as part:
                for topic_class, names in part.names().items():
                    found[topic_class].update(names)
            if guard.failures > failures:
                return None
        return found

    def current(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return what a new subscriber gets."""
        found: list[tuple[str, bytes, int]] = []
        for guard in self._guards.values():
            with guard as part:
                found += part.current(topic_filter)
        return found

    def routes(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        for guard in self._guards.values():
            with guard as part:
                part.routes(routes)

    def drills(self) -> Drills:
        """Return the drills."""
        found: dict[str, Callable[[str], None]] = {}
        for guard in self._guards.values():
            with guard as part:
                found |= {name: partial(guard.call, run) for name, run in part.drills().items()}
        return found
