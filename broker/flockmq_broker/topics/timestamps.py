"""The names by which a recorder learns when its device has routed each message (`topics.md`, "Local topics")."""

from typing import Final

CLOCK_TOPIC: Final = "local/flockmq/clock"
"""An MQTT 5 client that subscribes to exactly this topic gets ticks on it, and timestamps on all live messages."""
TIMESTAMP_PROPERTY: Final = "flockmq-us"
"""The user property with a timestamp: the device's monotonic time in microseconds."""
LOSS_PAYLOAD: Final = b"lost"
"""Arrives on CLOCK_TOPIC in place of messages that were dropped because the client was too slow."""
