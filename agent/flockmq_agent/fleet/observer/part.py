"""The part that forwards a device's events to a program's `Observer`, such as the demo's."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import astuple

from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode
from flockmq_agent.core.interfaces.observer import Observer
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    DecisionEvent,
    ForecastScoredEvent,
    LinkChangedEvent,
    ModelActiveEvent,
    ObstaclePublishedEvent,
)
from flockmq_broker.api.topics import contract

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Drills, Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered


class ObserverPart(Part):
    """Passes events on to the observer of a device."""

    def __init__(self, context: PartContext) -> None:
        assert context.observer is not None
        self._observer = context.observer
        self._device = context.config.device
        self._node = context.node
        self._applied: list[tuple[str, str, int, bool]] = []
        """The obstacle events that may not be stored yet. The write barrier limits their number."""
        self._has_applied = asyncio.Event()

    def runs(self) -> PartTasks:
        return {"observer": self._report_stored}

    def listens(self) -> Listeners:
        observer = self._observer
        return {
            "obstacle": self._on_obstacle,
            ObstaclePublishedEvent: lambda event: observer.obstacle_published(*astuple(event)),
            DecisionEvent: lambda event: observer.decided(event.latency_ns),
            ForecastScoredEvent: lambda event: observer.forecast_judged(*astuple(event)),
            ModelActiveEvent: lambda event: observer.model_active(*astuple(event)),
            LinkChangedEvent: lambda link: observer.link_changed(
                link.peer, link.up, time.monotonic_ns()
            ),
        }

    def reads(self, topic: str) -> bool:
        return "/obstacle/" in topic

    def drills(self) -> Drills:
        return {name: partial(self._observer.request_drill, name) for name in self._observer.drills}

    def _on_obstacle(self, message: Delivered, _: object) -> None:
        if message.origin == self._device or (message.is_preview and message.rebuild):
            return
        try:
            event = decode("obstacle", message.payload)
        except PayloadInvalid:
            return  # the world counts invalid payloads
        assert isinstance(event, Obstacle)
        ids = contract.parse(message.topic)
        key = f"{ids['device']}/{ids['id']}/{event.version}/{event.state}"
        if not message.is_preview:
            self._applied.append((message.origin, key, time.monotonic_ns(), message.rebuild))
            self._has_applied.set()
        elif isinstance(
            self._observer, Observer
        ):  # a class that only imitates an earlier one lacks the method
            self._observer.obstacle_previewed(message.origin, key, time.monotonic_ns())

    async def _report_stored(self) -> None:
        """Report obstacle events once they are stored. Otherwise they would be news again after a kill."""
        while await self._has_applied.wait():
            self._has_applied.clear()
            applied, self._applied = self._applied, []
            await self._node.wait_while_stalled()
            for arguments in applied:
                self._observer.obstacle_applied(*arguments)
