"""The part that keeps a device's history: events and latencies for the live page, and more with `[history]`."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.history.recent_events import EventJournal
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    NoteEvent,
    ReleasedEvent,
    ReportEvent,
)
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.runtime import get_logger, time_limit
from flockmq_broker.api.topics import contract

if TYPE_CHECKING:
    from flockmq.features.history.recent_events import JournalEvent
    from flockmq.features.history.recorder import HistoryRecorder
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

LOAD_S: Final = 5.0
"""Timeout for loading stored events, which limits how long a slow disk delays new ones. An estimate, not measured."""
_RECORDED: Final = ("sensor", "inference")


class HistoryPart(Part):
    """Keeps the history of a device that has `[history]` or `[http]`."""

    def __init__(self, context: PartContext) -> None:
        config = context.config
        self._world = world = context.world
        self._wall_ms = context.local_device.now_ms
        self._is_loaded = config.history is None
        self.journal = EventJournal()
        self.recorder: HistoryRecorder | None = None
        """None without `[history]`."""
        if config.history is not None:
            from flockmq.features.history.recorder import HistoryRecorder  # noqa: PLC0415 - few devices need it

            days, mb = config.history.days, config.history.mb
            self.recorder = HistoryRecorder(Path(config.state), world, self._wall_ms, days, mb)
        self._takes_readings = config.history is not None and config.history.readings

    def listens(self) -> Listeners:
        kinds = _RECORDED if self._takes_readings else ()
        values = {kind: partial(self._on_value, kind) for kind in kinds}
        return {
            **values,
            NoteEvent: self._on_note,
            ReleasedEvent: self._on_release,
            ReportEvent: self._on_report,
        }

    def reads(self, topic: str) -> bool:
        return self._takes_readings and contract.classify(topic).name in _RECORDED

    def runs(self) -> PartTasks:
        return {} if self._is_loaded else {"history": self._load}

    async def stop(self) -> None:
        """Flush unwritten history to the disk."""
        if self.recorder is not None:
            await self.recorder.stop()

    def report(self, report: dict[str, Any]) -> None:
        if self.recorder is not None:
            report["history"] = self.recorder.report()

    async def _load(self) -> None:
        """Load the events of earlier runs."""
        assert self.recorder is not None, "only called with one"
        try:
            async with time_limit(LOAD_S):
                events = await self.recorder.start()
        except TimeoutError:
            logger.warning("%s: the disk is too slow to load the events", self._world.device)
            events = []
        now_ms = self._wall_ms()
        self.journal.restore(
            (now_ms - event.at_ms, event.kind, event.level, event.text) for event in events
        )
        self.journal.on_event = self._on_event
        self.journal.add("device", "note", f"{self._world.device} was started")
        self._is_loaded = True

    def _on_value(self, kind: str, message: Delivered, outcome: Outcome) -> None:
        """Record a newly arrived reading or model result. Messages replayed after a start are old and are skipped."""
        if self.recorder is not None and outcome is Outcome.APPLIED and not message.rebuild:
            ids = contract.parse(message.topic)
            key = ids["device"], ids["name"]
            if kind == "sensor":
                key = self._world.readings.shown_key(key)
            self.recorder.take(kind, *key, message.payload)

    def _on_report(self, reported: ReportEvent) -> None:
        """Update the journal and the recorder with each report."""
        if not self._is_loaded:
            return
        self.journal.update(self._world.snapshot(), reported.report)
        if self.recorder is not None:
            self.recorder.tick()

    def _on_note(self, note: NoteEvent) -> None:
        self.journal.add("act", "note", note.text)

    def _on_release(self, release: ReleasedEvent) -> None:
        self.journal.add("act", "note", f"{self._world.device} was released by {release.by}")

    def _on_event(self, event: JournalEvent) -> None:
        assert self.recorder is not None, "only called with one"
        self.recorder.add_event(event.kind, event.level, event.text)
