"""Supervisor of a device's parts: dispatches messages and events to them, and isolates their failures.

Parts start, listen and report in the order in which they were added, and stop in reverse order.

An exception in a part is a bug. It is logged, and the part is named in the list of problems. A failed task or start is
retried with exponential back-off; any other function is simply called again the next time that it is due.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar, cast

from flockmq_agent.core.parts.backlog import LATE_NS, ReportBacklog
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import BatchEvent, LateReadingsEvent, OtherSiteEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.node import remember
from flockmq_broker.api.runtime import get_logger, reason_of, traceback_of
from flockmq_broker.api.topics import READING_MS, TABLE, classify, is_of_other_site, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from types import TracebackType

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.base import Drills
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

PartT = TypeVar("PartT")

PAUSE_S: Final = 1.0
"""Initial back-off before a failed task is restarted. It doubles with each consecutive failure."""
PAUSE_S_MAX: Final = 60.0
"""Maximum back-off, so that a task that always fails costs little. Also the minimum interval between log entries about
one part's failures. An estimate."""
TASKS_S: Final = 5.0
"""How long `stop` waits for cancelled tasks. They normally end at once, unless a sensor has a bare `except`."""
_IGNORED: Final = Outcome.IGNORED
"""A module-level alias, because accessing an enum member would cost 70 ns for every message."""


@dataclass(slots=True)
class _SupervisedPart:
    """Wraps one part and counts its failures. As a context manager, it records and suppresses exceptions."""

    device: str
    name: str
    part: Part
    tasks: list[asyncio.Task[None]]
    is_cancelled: bool = False
    """Used instead of `Task.cancelling`, which a failed task group leaves set before Python 3.13."""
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
        """Count a failure, and log it unless one was logged recently."""
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        self.failures += 1
        self.reason = reason_of(error)
        if (now_s := time.monotonic()) >= self.log_at_s:
            self.log_at_s = now_s + PAUSE_S_MAX
            logger.error("%s: %s has failed: %s", self.device, self.name, traceback_of(error))

    def call(self, function: Callable[..., None], *arguments: object) -> None:
        """Call a function of the part, recording any exception."""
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
        """Run a function after `pause_s`, and retry with back-off until it returns without an exception."""
        while not self.is_cancelled:
            if pause_s:
                await asyncio.sleep(pause_s)
            began_s = time.monotonic()
            try:
                return await run()
            except Exception as error:  # noqa: BLE001 - one part's failure must not stop the others
                self.note(error)
            has_worked = time.monotonic() - began_s > PAUSE_S_MAX
            pause_s = PAUSE_S if has_worked else min(max(PAUSE_S, 2 * pause_s), PAUSE_S_MAX)
        return None


_Listener: TypeAlias = "tuple[_SupervisedPart, Callable[..., None]]"


class PartSupervisor:
    """Supervises the parts of one device. Most methods call the `Part` method of the same name on every part.

    Args:
        world: The device's world, which receives each message before the parts do.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._supervised: dict[str, _SupervisedPart] = {}
        self._backlog = ReportBacklog(self._apply, self.reads)
        self._by_type: dict[object, Part] = {}
        self.with_http_server: dict[str, Callable[[], Callable[..., Part]]] = {}
        """By name, the functions that import the parts which are added only for the first HTTP client."""
        self._consumers: list[_SupervisedPart] = []
        self.prefixes: tuple[str, ...] = ("flock/",)
        """The prefixes of the topics that the world and the parts use."""
        self.ends_batch: Callable[[str], bool] | None = None
        """Returns whether parts must see the world after a message on a topic, before the next one changes it."""
        self._listeners: dict[type, list[_Listener]] = {}
        """By the type of their events."""
        self._topic_listeners: list[tuple[str, _Listener]] = []
        """Each with its topic class or filter."""
        self._by_topic: dict[str, list[_Listener]] = {}
        """A cache of the listeners of recent topics."""

    def add(self, name: str, part: Part) -> None:
        """Add a part. Call this before `start`, unless the part has only routes.

        Raises:
            ValueError: The part listens to a topic class that does not exist.
        """
        supervised = _SupervisedPart(self._world.device, name, part, [])
        # A new dictionary, since the first HTTP client may come while `start` or `stop` iterates over the old one.
        self._supervised = self._supervised | {name: supervised}
        self._by_type |= dict.fromkeys(type(part).__mro__, part)
        if type(part).reads is not Part.reads:
            self._consumers.append(supervised)
        prefixes = tuple(part.subscribes())
        self.prefixes += prefixes
        for what, listener in part.listens().items():
            if not isinstance(what, str):
                self._listeners.setdefault(what, []).append((supervised, listener))
                continue
            if what.partition("/")[0] == "local":
                self.prefixes += ("local/",)
            elif what == "other" and not prefixes:
                self.prefixes += ("",)
            elif all(row.name != what for row in TABLE):
                raise ValueError(
                    f"{name} listens to {what}, which is not a topic class in topics.md"
                )
            self._topic_listeners.append((what, (supervised, listener)))
        self._by_topic.clear()

    # `kind` is a class. It is not annotated as `type[PartT]`, for which mypy refuses protocols.
    def find(self, kind: Callable[..., PartT]) -> PartT | None:
        """Return the part that has this class, or derives from this protocol; None if the device lacks it."""
        return cast("PartT | None", self._by_type.get(kind))

    def require(self, kind: Callable[..., PartT]) -> PartT:
        """Like `find`, for a part that the device must have."""
        part = self.find(kind)
        assert part is not None, (
            f"there is no {kind.__name__}; check order and conditions in its table"
        )
        return part

    async def start(self) -> None:
        """Start all parts."""
        for supervised in self._supervised.values():
            try:
                await supervised.start()
            except Exception as error:  # noqa: BLE001 - one part's failure must not stop the others
                supervised.note(error)
                supervised.spawn(
                    supervised.name, partial(supervised.repeat, supervised.start, PAUSE_S)
                )

    def cancel(self, name: str) -> None:
        """Cancel the tasks of one part."""
        supervised = self._supervised[name]
        supervised.is_cancelled = True
        for task in supervised.tasks:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all tasks, and stop all parts."""
        self._backlog.clear()
        for name in self._supervised:
            self.cancel(name)
        if tasks := [task for supervised in self._supervised.values() for task in supervised.tasks]:
            _, others = await asyncio.wait(tasks, timeout=TASKS_S)
            for task in others:
                logger.error("%s does not stop; does it suppress CancelledError?", task.get_name())
        for supervised in reversed(self._supervised.values()):
            with supervised as part:
                await part.stop()

    def deliver(self, batch: Sequence[Delivered]) -> None:
        """Apply a batch of messages to the world, then pass each message and its outcome to the listeners."""
        published_ns, origin = batch[0].published_ns, batch[0].origin
        age_ns = time.monotonic_ns() - published_ns if published_ns else 0
        if age_ns > LATE_NS and origin != self._world.device:
            batch = self._backlog.admit(batch)
        if age_ns > READING_MS * 1_000_000:
            # Rules must not treat the readings of an outage or a stall as new. A model accounts for them itself.
            self.emit(LateReadingsEvent([m for m in batch if classify(m.topic).name == "sensor"]))
            batch = [message for message in batch if classify(message.topic).name != "sensor"]
        if self.ends_batch is not None and len(batch) > 1:
            start = 0
            for end, message in enumerate(batch, 1):
                if self.ends_batch(message.topic):
                    self._apply(batch[start:end])
                    start = end
            batch = batch[start:]
        if batch:
            self._apply(batch)

    def _apply(self, batch: Sequence[Delivered]) -> None:
        outcomes = self._world.apply_batch(batch, time.monotonic_ns())
        if BatchEvent in self._listeners:
            self.emit(BatchEvent(batch, outcomes))
        for message, outcome in zip(batch, outcomes, strict=True):
            if outcome is _IGNORED and is_of_other_site(message.topic, self._world.site):
                self.emit(OtherSiteEvent(message))
                continue
            for supervised, listener in self._listeners_of(message.topic):
                try:
                    listener(message, outcome)
                except Exception as error:  # noqa: BLE001 - the guard records it; `with` would cost two calls per message
                    supervised.note(error)

    def _listeners_of(self, topic: str) -> list[_Listener]:
        if (known := self._by_topic.get(topic)) is not None:
            return known
        topic_class = classify(topic).name
        listeners = [
            listener
            for what, listener in self._topic_listeners
            if what == topic_class or ("/" in what and topic_matcher(what)(topic))
        ]
        return remember(self._by_topic, topic, listeners)

    def emit(self, event: object) -> None:
        """Dispatch one of the events of `events.py` to its listeners."""
        for supervised, listener in self._listeners.get(type(event), ()):
            try:
                listener(event)
            except Exception as error:  # noqa: BLE001 - the guard records it; `with` would cost two calls per event
                supervised.note(error)

    def has_listeners(self, event: type) -> bool:
        """Return whether any part listens to this event type."""
        return event in self._listeners

    def reads(self, topic: str) -> bool:
        """Return whether a part needs every message of a topic, or fails to answer."""
        for supervised in self._consumers:
            try:
                if supervised.part.reads(topic):
                    return True
            except Exception as error:  # noqa: BLE001 - the guard records it
                supervised.note(error)
                return True
        return False

    def report(self, report: dict[str, Any]) -> None:
        """Let every part add its state to the status report."""
        for supervised in self._supervised.values():
            with supervised as part:
                part.report(report)

    def problems(self) -> list[ProblemFinding]:
        """Return the problems that the parts report, plus one for each part that has failed."""
        collected: list[ProblemFinding] = []
        for name, supervised in self._supervised.items():
            with supervised as part:
                collected += part.problems()
            if supervised.failures:
                what = f"{name} has failed because of a bug, but keeps running"
                do = "report the traceback in the device's log"
                collected.append(
                    ProblemFinding(
                        "part", what, supervised.reason, do, about=name, times=supervised.failures
                    )
                )
        return collected

    def raise_failure(self) -> None:
        """Raise `RuntimeError` if a part has failed, for a caller that must not run on without it."""
        for name, supervised in self._supervised.items():
            if supervised.failures:
                raise RuntimeError(f"{self._world.device}: {name} has failed: {supervised.reason}")

    def resources(self, resources: Resources) -> Resources:
        """Return the resources with the fields of all parts."""
        for supervised in self._supervised.values():
            with supervised as part:
                resources = part.resources(resources)
        return resources

    def names(self) -> Mapping[str, set[str]] | None:
        """Return the names in use by topic class; None if a part fails to answer, so that nothing is deleted."""
        collected: defaultdict[str, set[str]] = defaultdict(set)
        for supervised in self._supervised.values():
            failures = supervised.failures
            with supervised as part:
                for topic_class, names in part.names().items():
                    collected[topic_class].update(names)
            if supervised.failures > failures:
                return None
        return collected

    def current(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return the messages that the parts provide for a new subscriber."""
        collected: list[tuple[str, bytes, int]] = []
        for supervised in self._supervised.values():
            with supervised as part:
                collected += part.current(topic_filter)
        return collected

    def routes(self, routes: HttpRoutes) -> None:
        """Let every part add its HTTP routes."""
        for supervised in self._supervised.values():
            with supervised as part:
                part.routes(routes)

    def drills(self) -> Drills:
        """Return the fault injections of all parts, by name."""
        collected: dict[str, Callable[[str], None]] = {}
        for supervised in self._supervised.values():
            with supervised as part:
                collected |= {
                    name: partial(supervised.call, run) for name, run in part.drills().items()
                }
        return collected
