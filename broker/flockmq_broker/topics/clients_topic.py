"""The internal topic on which devices exchange notices about their clients. Clients neither receive nor write it."""

from typing import Final

from flockmq_broker.mesh.tables.counting import CLIENTS_TOPIC

__all__ = ["CLIENTS_TOPIC", "DIRECTORY_PREFIX", "MIGRATION_RPC_PREFIX"]

MIGRATION_RPC_PREFIX: Final = b"\x01"
"""Prefix of the binary messages of session migration (`optional/migration/`), which programs do not receive."""
DIRECTORY_PREFIX: Final = b'{"sessions":'
"""Prefix of a device's list of sessions, which programs do not receive either."""
