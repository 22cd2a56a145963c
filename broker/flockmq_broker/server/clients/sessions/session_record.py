"""The stored facts about the client of one persistent session; `records.py` keeps them up to date."""

from typing import Final

import msgspec


class SessionRecord(msgspec.Struct, frozen=True, array_like=True):
    """The facts about a session's client. They are stored as JSON, since a serial has more than 64 bits."""

    is_established: bool = False
    """Whether the client has resumed the session, or has stayed connected for a day."""
    seen_day: int = 0
    """The day on which an established client last came or left, as `records.today` counts it."""
    certificate_serial: int = 0
    """The serial of the client's certificate; 0 if it has none."""
    is_at_own_port: bool = False
    """Whether the client last came to flockmq's own port. Only devices with amqtt's port record that."""
    is_near: bool = False
    """Whether the session belongs to amqtt's port, and its client last came as a program of the device."""


NO_RECORD: Final = SessionRecord()
