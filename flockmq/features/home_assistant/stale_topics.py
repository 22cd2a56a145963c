"""The part that deletes Home Assistant topics left over from an earlier configuration. Every device has it."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
from itertools import compress
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.optional_names.home_assistant import home_assistant_topics, topics_below
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext

AGAIN_S: Final = 1.0
"""Interval between retries. Joining the mesh takes a second."""


class StaleTopicCleaner(Part):
    """Deletes topics that were published under another prefix, or all of them if `[home_assistant]` is absent."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = local_device = context.local_device
        self._in_use: tuple[str, ...] = ()
        if (config := context.config.home_assistant) is not None:
            topics = topics_below(config.prefix, local_device.site, local_device.device)
            self._in_use = tuple(
                compress(topics, (True, True, context.config.rule, context.sensors))
            )

    def runs(self) -> PartTasks:
        return {"former topics of Home Assistant": self._delete}

    async def _delete(self) -> None:
        """Delete the stale topics, and retry deletions that a limit refuses.

        A device that lost its disk first has to receive the topics from the mesh.
        """
        local_device, node = self._local_device, self._local_device.node
        while True:
            was_joining = node.joining
            topics = home_assistant_topics(node, local_device.site, local_device.device)
            deleted = [local_device.delete(topic) for topic in topics if topic not in self._in_use]
            if all(deleted) and not was_joining:
                return
            await asyncio.sleep(node.seconds_to_tick(AGAIN_S))
            while node.joining:  # noqa: ASYNC110 - the mesh has no event for the end of joining
                await asyncio.sleep(node.seconds_to_tick(AGAIN_S))
