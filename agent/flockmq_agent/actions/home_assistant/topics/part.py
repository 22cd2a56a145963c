"""A device's Home Assistant topics, and the part that deletes topics left over from an earlier configuration."""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
from itertools import compress
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.supervisor import PartContext
    from flockmq_broker.api.node import Node

__all__ = ["StaleTopicCleaner", "device_id", "home_assistant_topics", "topics_below"]

AGAIN_S: Final = 1.0
"""Interval between retries. Joining the mesh takes a second."""


class StaleTopicCleaner(Part):
    """Deletes topics that were published under another prefix, or all of them if `[home_assistant]` is absent."""

    def __init__(self, context: PartContext) -> None:
        self._here = here = context.here
        self._in_use: tuple[str, ...] = ()
        if (config := context.config.home_assistant) is not None:
            topics = topics_below(config.prefix, here.site, here.device)
            self._in_use = tuple(
                compress(topics, (True, True, context.config.rule, context.sensors))
            )

    def runs(self) -> PartTasks:
        return {"former topics of Home Assistant": self._delete}

    async def _delete(self) -> None:
        """Delete the stale topics, and retry deletions that a limit refuses.

        A device that lost its disk first has to receive the topics from the mesh.
        """
        here, node = self._here, self._here.node
        while True:
            was_joining = node.joining
            topics = home_assistant_topics(node, here.site, here.device)
            deleted = [here.delete(topic) for topic in topics if topic not in self._in_use]
            if all(deleted) and not was_joining:
                return
            await asyncio.sleep(AGAIN_S)
            while node.joining:  # noqa: ASYNC110 - only the mesh knows
                await asyncio.sleep(AGAIN_S)


def home_assistant_topics(node: Node, site: str, device: str) -> list[str]:
    """Return a device's retained Home Assistant topics under any prefix, with the discovery topic first."""
    ends = topics_below("", site, device)
    values = node.retained_entries("#")
    return sorted(topic for topic, payload, _ in values if payload and topic.endswith(ends))


def topics_below(prefix: str, site: str, device: str) -> tuple[str, str, str, str]:
    """Return the topics of the discovery payload, the obstacles, the rules and the silent readings."""
    start = f"{prefix}/device/{device_id(site, device)}"
    return f"{start}/config", f"{start}/obstacles", f"{start}/rules", f"{start}/silent"


def device_id(site: str, device: str) -> str:
    """Return the device's id in Home Assistant, which is unique because flockmq ids contain no underscore."""
    return f"flockmq_{site}_{device}"
