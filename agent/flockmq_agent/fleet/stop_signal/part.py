"""The part that collects the reasons for which a robot must stand, and retains them on `local/flockmq/stop`.

Without this signal, an agent could only wait until the model's next result is overdue.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.local_topics import STOP_TOPIC
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import StopEvent

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext


class StopSignalPart(Part):
    """The stop signal of a device with a swarm's folder or a model."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._reasons: dict[str, str] = {}

    def listens(self) -> Listeners:
        return {StopEvent: self._on_stop}

    async def start(self) -> None:
        self._local_device.publish_local(STOP_TOPIC, self._reasons)

    def _on_stop(self, stop: StopEvent) -> None:
        if stop.why != self._reasons.get(stop.cause, ""):
            reasons = self._reasons | {stop.cause: stop.why}
            self._reasons = {cause: why for cause, why in reasons.items() if why}
            self._local_device.publish_local(STOP_TOPIC, self._reasons)
