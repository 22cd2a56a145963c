"""What a device remembers of the fleet: events and latencies for its page, and with `[history]` readings as well."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq.agent.history.journal import Journal
from flockmq.agent.world.outcomes import Outcome
from flockmq.broker import topics
from flockmq.broker.mesh.clock import wall_ms_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.agent.config.config import Config
    from flockmq.agent.history.journal import Event
    from flockmq.agent.history.recorder import Recorder
    from flockmq.agent.world.world import World
    from flockmq.broker.delivered import Delivered
    from flockmq.broker.node import Node

__all__ = ["DeviceHistory"]

logger = logging.getLogger(__name__)

LOAD_S: Final = 5.0
"""How long a slow disk may delay the first report. Guess."""


class DeviceHistory:
    """The memory of one device.

    Args:
        config: Its configuration.
        node: Its node, for the time.
        world: Its world.
    """

    def __init__(self, config: Config, node: Node, world: World) -> None:
        self._node = node
        self._world = world
        self.journal = Journal()
        self.recorder: Recorder | None = None
        """None without `[history]`."""
        if config.history is not None:
            from flockmq.agent.history.recorder import Recorder  # noqa: PLC0415 - few devices need it

            days, mb = config.history.days, config.history.mb
            self.recorder = Recorder(Path(config.state), world, self._wall_ms, days, mb)

    async def start(self) -> None:
        """Load the events from before."""
        if self.recorder is None:
            return
        try:
            events = await asyncio.wait_for(self.recorder.start(), LOAD_S)
        except TimeoutError:
            logger.warning("%s: the disk is too slow to load the events", self._world.device)
            events = []
        now_ms = self._wall_ms()
        self.journal.restore(
            (now_ms - event.at_ms, event.kind, event.level, event.text) for event in events
        )
        self.journal.on_event = self._on_event
        self.journal.add("device", "note", f"{self._world.device} was started")

    async def stop(self) -> None:
        """Write what is not on the disk yet."""
        if self.recorder is not None:
            await self.recorder.stop()

    def take(self, kind: str, message: Delivered, outcome: Outcome) -> None:
        """Note a reading or a model's result that has just arrived. What is only repeated after a start is old."""
        if self.recorder is not None and outcome is Outcome.APPLIED and not message.rebuild:
            ids = topics.parse(message.topic)
            self.recorder.take(kind, ids["device"], ids["name"], message.payload)

    def look(self, report: Mapping[str, Any]) -> None:
        """Note what has changed; called once a second with the device's report."""
        self.journal.look(self._world.snapshot(), report)
        if self.recorder is not None:
            self.recorder.tick()

    def _wall_ms(self) -> int:
        return wall_ms_of(self._node.clock())

    def _on_event(self, event: Event) -> None:
        assert self.recorder is not None, "only called with one"
        self.recorder.add_event(event.kind, event.level, event.text)
