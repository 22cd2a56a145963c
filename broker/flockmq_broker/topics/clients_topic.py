"""The internal topic on which devices exchange notices about their clients. Clients neither receive nor write it."""

from typing import Final

__all__ = ["CLIENTS_TOPIC", "MOVING_LIST", "MOVING_PART"]

CLIENTS_TOPIC: Final = "flock/v1/clients"
MOVING_PART: Final = b"\x01"
"""Prefix of the binary messages of session migration (`server/migration/`), which programs do not receive."""
MOVING_LIST: Final = b'{"sessions":'
"""Prefix of a device's list of sessions, which programs do not receive either."""
