"""The `local/flockmq/` topics, on which a device answers its own MQTT clients. They never leave the device."""

from typing import Final

from flockmq_broker.api.topics import RELEASE_TOPIC, SCAN_TOPIC

__all__ = [
    "AGENTS_TOPIC",
    "CATCH_UP_TOPIC",
    "EXPLAINED_TOPIC",
    "EXPLAIN_TOPIC",
    "FLOOR_TOPIC",
    "LABELS_TOPIC",
    "LABEL_TOPIC",
    "MODEL_CAUSE",
    "NODE_TOPIC",
    "OBSTACLES_TOPIC",
    "OPERATOR_CAUSE",
    "READERS_TOPIC",
    "RELEASED_TOPIC",
    "RELEASE_TOPIC",
    "REMOVED_TOPIC",
    "REMOVE_TOPIC",
    "SCAN_TOPIC",
    "SETTINGS_TOPIC",
    "SETTING_TOPIC",
    "STATUS_TOPIC",
    "STOP_TOPIC",
    "TAUGHT_TOPIC",
    "TEACH_TOPIC",
    "VERSIONS_TOPIC",
    "WORLD_TOPIC",
]

STATUS_TOPIC: Final = "local/flockmq/status"
"""The device's status report, retained."""
NODE_TOPIC: Final = "local/flockmq/node"
"""The status report of a broker without an agent, retained."""
WORLD_TOPIC: Final = "local/flockmq/world"
"""The device's view of the fleet. Built only for a client that subscribes to exactly this topic."""
FLOOR_TOPIC: Final = "local/flockmq/floor/"
"""Prefix of the topics with each frame's objects and zones. They are built only while a client subscribes."""
RELEASED_TOPIC: Final = "local/flockmq/released"
"""The answer to each request that names a robot to release."""
VERSIONS_TOPIC: Final = "local/flockmq/versions"
"""The model versions that the device has accepted. Built only for a client that subscribes to exactly this topic."""
READERS_TOPIC: Final = "local/flockmq/readers"
"""The resources of the live devices that read models' results. Built only for a client that subscribes to exactly this
topic."""
SETTINGS_TOPIC: Final = "local/flockmq/settings"
"""All settings, and who changed each. Built only for a client that subscribes to exactly this topic."""
SETTING_TOPIC: Final = "local/flockmq/setting/"
"""Prefix of the retained topics that carry each setting's value."""
REMOVE_TOPIC: Final = "local/flockmq/remove"
"""Request topic: publish a device id here to remove a decommissioned device."""
REMOVED_TOPIC: Final = "local/flockmq/removed"
"""The result of the last removal, retained."""
EXPLAIN_TOPIC: Final = "local/flockmq/explain"
"""Request topic: a query for the recorded stops of any device."""
EXPLAINED_TOPIC: Final = "local/flockmq/explained"
"""The answer to each such query."""
OBSTACLES_TOPIC: Final = "local/flockmq/obstacles"
"""The obstacles of all devices. Built only while a client subscribes."""
AGENTS_TOPIC: Final = "local/flockmq/agents"
"""The state of each agent in the fleet, retained."""
CATCH_UP_TOPIC: Final = "local/flockmq/catch-up"
"""Whether the device is catching up, has caught up with a neighbour, or is alone; retained."""
STOP_TOPIC: Final = "local/flockmq/stop"
"""Why the device's robot must stand, by cause; retained. It may drive while the object is empty."""
MODEL_CAUSE: Final = "model"
"""The cause on that topic while the model lacks a source that it requires."""
OPERATOR_CAUSE: Final = "operator"
"""The cause on that topic after `flockmq swarm stop`."""
LABELS_TOPIC: Final = "local/flockmq/labels"
"""The labels that the device knows, and who taught them. Built only for a client that subscribes to exactly this topic.
"""
LABEL_TOPIC: Final = "local/flockmq/label/"
"""Prefix of the retained topic that carries the label of a model's newest result."""
TEACH_TOPIC: Final = "local/flockmq/teach"
"""Request topic: publish a label here to teach it for the last few seconds of readings."""
TAUGHT_TOPIC: Final = "local/flockmq/taught"
"""The result of the last teach request, retained."""
