"""`[home_assistant]` of device.toml, and the retained topics there, which any device deletes for a removed one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_broker.api.topics import TopicError, check_topic_name

if TYPE_CHECKING:
    from flockmq_broker.api.node import BrokerNode


class HomeAssistantConfig(ConfigTable, frozen=True):
    """`[home_assistant]`: Home Assistant discovers this device over MQTT."""

    prefix: Annotated[str, Meta(max_length=64)] = "homeassistant"
    """The discovery prefix that is set in Home Assistant."""


def prefix_problem(config: HomeAssistantConfig | None) -> str:
    """Return what is wrong with the discovery prefix, or an empty string."""
    if config is None:
        return ""
    where = f"prefix in [home_assistant], {config.prefix!r}"
    try:
        check_topic_name(config.prefix)
    except TopicError as error:
        return f"{where}: {error}"
    if config.prefix != config.prefix.strip():
        return f"{where}, begins or ends with a space; remove it"
    levels = config.prefix.split("/")
    if "" in levels:
        return f"{where}, has an empty level; remove the extra /"
    if levels[0] in {"flock", "local", "mesh"} or levels[0].startswith("$"):
        return f"{where}, is below {levels[0]}/, which flockmq uses itself; choose another"
    return ""


def home_assistant_topics(node: BrokerNode, site: str, device: str) -> list[str]:
    """Return a device's retained Home Assistant topics under any prefix, with the discovery topic first."""
    ends = topics_below("", site, device)
    values = node.retained.entries("#")
    return sorted(topic for topic, payload, _ in values if payload and topic.endswith(ends))


def topics_below(prefix: str, site: str, device: str) -> tuple[str, str, str, str]:
    """Return the topics of the discovery payload, the obstacles, the rules and the silent readings."""
    start = f"{prefix}/device/{device_id(site, device)}"
    return f"{start}/config", f"{start}/obstacles", f"{start}/rules", f"{start}/silent"


def device_id(site: str, device: str) -> str:
    """Return the device's id in Home Assistant, which is unique because flockmq ids contain no underscore."""
    return f"flockmq_{site}_{device}"
