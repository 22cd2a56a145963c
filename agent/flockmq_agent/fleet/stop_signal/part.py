"""The part that collects the reasons for which a robot must stop, and retains them on `local/flockmq/stop`.

Without this signal, an agent could only wait until the model's next result is overdue. A rover also tells the fleet
whether an operator's stop is in force, by which `flockmq swarm stop` knows that it has arrived.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq_agent.contract.local_topics import OPERATOR_CAUSE, STOP_TOPIC
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON, STOP_UNHEARD
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ResourcesChangedEvent, StopEvent
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext


class StopSignalPart(Part):
    """The stop signal of a device with a swarm's folder or a model."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._emit = context.parts.emit
        self._is_rover = bool(context.config.swarm)
        self._reasons: dict[str, str] = {}
        self._is_started = False
        """False while a stored stop is restored, when other parts cannot report their resources yet."""

    def listens(self) -> Listeners:
        return {StopEvent: self._on_stop}

    async def start(self) -> None:
        self._is_started = True
        self._local_device.publish_local(STOP_TOPIC, self._reasons)

    def resources(self, resources: Resources) -> Resources:
        if not self._is_rover:
            return resources
        state = STOP_OFF
        if OPERATOR_CAUSE in self._reasons:
            is_heard = self._local_device.node.has_exact_subscriber(STOP_TOPIC)
            state = STOP_ON if is_heard else STOP_UNHEARD
        return msgspec.structs.replace(resources, stop=state)

    def problems(self) -> Iterator[ProblemFinding]:
        if why := self._reasons.get(OPERATOR_CAUSE):
            yield ProblemFinding(
                "stop", "the rover is stopped", why, "run `flockmq swarm go` to resume", NOTE
            )

    def _on_stop(self, stop: StopEvent) -> None:
        if stop.why != self._reasons.get(stop.cause, ""):
            reasons = self._reasons | {stop.cause: stop.why}
            self._reasons = {cause: why for cause, why in reasons.items() if why}
            self._local_device.publish_local(STOP_TOPIC, self._reasons)
            if stop.cause == OPERATOR_CAUSE and self._is_started:
                self._emit(ResourcesChangedEvent())
