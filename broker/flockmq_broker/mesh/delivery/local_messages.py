"""Keeps the messages that stay on this device. They enter no bundle, and their retained values are not stored."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.retained_map.retained_map import RetainedMap, entry_of

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message


class LocalMessages:
    """The local messages of this turn, and the retained values of local topics."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self.open: list[Message] = []
        """The messages that wait for the end of this turn."""
        self.retained = RetainedMap()

    def add(self, message: Message, now_ns: int) -> None:
        """Add a message to those of this turn, and retain it if it asks for that."""
        if message.retained:
            before = self.retained.get(message.topic)
            if before is not None and before.clock >= message.clock:
                self.retained.drop(message.topic)  # the clock was set back
            self.retained.merge(message.topic, entry_of(self._state.device, message))
            self.retained.schedule_expiry(message.topic, now_ns)
        self.open.append(message)

    def deliver(self) -> None:
        """Deliver the messages of this turn."""
        state = self._state
        state.deliver(state.device, state.origin.incarnation, self.open)
        self.open = []
