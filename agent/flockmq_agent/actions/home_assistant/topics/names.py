"""A device's id in Home Assistant, and the names of the retained topics that it publishes there."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.api.node import Node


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
