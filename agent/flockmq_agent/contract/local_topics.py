"""The topics on which a device answers the clients that are connected to it. They never leave the device."""

from typing import Final

__all__ = [
    "COUNT_TOPIC",
    "LABELS_TOPIC",
    "LABEL_TOPIC",
    "NODE_TOPIC",
    "REMOVED_TOPIC",
    "REMOVE_TOPIC",
    "SETTINGS_TOPIC",
    "SETTING_TOPIC",
    "STATUS_TOPIC",
    "TAUGHT_TOPIC",
    "TEACH_TOPIC",
    "VERSIONS_TOPIC",
    "WORLD_TOPIC",
]

STATUS_TOPIC: Final = "local/flockmq/status"
"""Where a device publishes its report, retained."""
NODE_TOPIC: Final = "local/flockmq/node"
"""Where a broker without an agent publishes its report, retained."""
WORLD_TOPIC: Final = "local/flockmq/world"
"""What a device knows of the fleet; only built for a client that subscribes to exactly this topic."""
VERSIONS_TOPIC: Final = "local/flockmq/versions"
"""Which versions of models a device has accepted; only built for a client that subscribes to exactly this topic."""
SETTINGS_TOPIC: Final = "local/flockmq/settings"
"""All settings, and who has changed them; only built for a client that subscribes to exactly this topic."""
SETTING_TOPIC: Final = "local/flockmq/setting/"
"""Begins the topics with the value of each setting, retained."""
REMOVE_TOPIC: Final = "local/flockmq/remove"
"""Takes the id of a device that is gone."""
REMOVED_TOPIC: Final = "local/flockmq/removed"
"""The result of the last removal, retained."""
COUNT_TOPIC: Final = "local/flockmq/count/"
"""Begins the topics with a total of the fleet, retained, and those below them that correct one."""
LABELS_TOPIC: Final = "local/flockmq/labels"
"""Which labels a device knows, and who taught them; only built for a client that subscribes to exactly this topic."""
LABEL_TOPIC: Final = "local/flockmq/label/"
"""Begins the topic with the label of a model's newest result, retained."""
TEACH_TOPIC: Final = "local/flockmq/teach"
"""Takes the label of what the last seconds showed."""
TAUGHT_TOPIC: Final = "local/flockmq/taught"
"""The result of the last lesson, retained."""
