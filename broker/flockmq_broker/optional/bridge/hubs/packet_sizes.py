"""Discovers the largest packet that a hub accepts. This module does no I/O.

MQTT 3.1.1 brokers can neither announce a limit nor reject a packet: they disconnect. So after each packet that is
larger than all before it, `Hub` sends a probe, a ping that the hub answers only if it has accepted the packet. When the
hub has disconnected HANG_UPS times in a row without an answer, the packet size is halved.

A hub that disconnects for another reason just then gets smaller packets than necessary, which costs a few bytes each.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import FRAME_BYTES_MAX
from flockmq_broker.optional.bridge.hubs.session import ENVELOPE_BYTES, FRAGMENTS_MAX

HANG_UPS: Final = 2
"""Disconnections before the packet size is halved. A single disconnection may be a restart."""
OVERHEAD_BYTES: Final = ENVELOPE_BYTES + 2 + 100
"""Overhead of a fragment: the envelope, its index and count, and the packet's header with a topic of two device ids."""
BODY_BYTES_MIN: Final = FRAME_BYTES_MAX // FRAGMENTS_MAX + 1
"""A frame has at most FRAGMENTS_MAX fragments."""


class HubSizes:
    """The packet sizes that one hub accepts."""

    def __init__(self) -> None:
        self.body_bytes_max = FRAME_BYTES_MAX
        """How much of a frame one packet may hold."""
        self._accepted_bytes = BODY_BYTES_MIN + OVERHEAD_BYTES
        """Size of the largest envelope that the hub has accepted."""
        self._probed_bytes = 0
        """Size of the envelope before the unanswered probe; 0 if there is none."""
        self._hang_ups = 0

    def needs_probe(self, size_bytes: int) -> bool:
        """Return whether to send a probe after an envelope of this size."""
        if size_bytes <= max(self._accepted_bytes, self._probed_bytes):
            return False
        self._probed_bytes = size_bytes
        return True

    def on_answer(self) -> None:
        """Note that the hub has answered the last probe."""
        self._accepted_bytes = max(self._accepted_bytes, self._probed_bytes)
        self._probed_bytes = self._hang_ups = 0

    def on_hang_up(self) -> bool:
        """Note that the hub has disconnected, and return whether packets are smaller from now on."""
        probed_bytes, self._probed_bytes = self._probed_bytes, 0
        if not probed_bytes:
            return False
        self._hang_ups += 1
        if self._hang_ups < HANG_UPS or self.body_bytes_max == BODY_BYTES_MIN:
            return False
        self._hang_ups = 0
        half_bytes = min(probed_bytes, self.body_bytes_max) // 2
        self.body_bytes_max = max(BODY_BYTES_MIN, half_bytes - OVERHEAD_BYTES)
        return True
