"""The part that records why a device's commands have stopped, and answers `flockmq stops`."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq.features.hall.stops.log import StopLog
from flockmq.features.hall.stops.recent import RecentStops
from flockmq.features.hall.stops.records import SERVICE
from flockmq.features.history.part import HistoryPart
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import CommandPublishedEvent, ReleasedEvent, ReportEvent

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext


class StopsPart(Part):
    """Records the stops of a device with commands: on disk with `[history]`, and otherwise in memory."""

    def __init__(self, context: PartContext) -> None:
        history, floor = context.parts.find(HistoryPart), context.config.floor
        store = history.recorder if history and history.recorder else RecentStops()
        self._log = StopLog(
            context.world, floor.frame if floor else "", store, context.local_device.now_ms
        )
        context.calls.serve(SERVICE, self._log.answer, binary=True)

    def listens(self) -> Listeners:
        return {
            CommandPublishedEvent: self._log.on_command,
            ReleasedEvent: self._log.on_release,
            ReportEvent: lambda _: self._log.tick(),
        }

    def runs(self) -> PartTasks:
        return {"stops": self._log.run}

    async def stop(self) -> None:
        self._log.flush()
