"""Flow control: keeps a neighbour from sending faster than this device can pass its bundles on."""

from __future__ import annotations

from flockmq_broker.mesh.limits import CREDIT_BYTES, CREDIT_STEP_BYTES


class Credit:
    """Credit-based flow control for both directions of one link, with cumulative byte counts.

    Only bundle records count. Control records need no credit, so requests, repair and credit itself always get through.
    The receiver grants more when a bundle is logged, not when it has been forwarded, so a cycle of links cannot
    deadlock. Credit is withheld only while another neighbour that still reads has a long queue.

    Counts start at `link_up`. Each ping repeats the sender's count, which corrects the receiver's count after a lost
    record.
    """

    __slots__ = (
        "granted_bytes",
        "low_at_bytes",
        "received_bytes",
        "send_limit_bytes",
        "sent_bytes",
    )

    def __init__(self) -> None:
        self.sent_bytes = 0
        """Bytes sent to the neighbour."""
        self.send_limit_bytes = CREDIT_BYTES
        """Bytes that this device may send in total, as granted by the neighbour. The last record may exceed this."""
        self.received_bytes = 0
        """Bytes received from the neighbour and logged."""
        self.granted_bytes = CREDIT_BYTES
        """Bytes that the neighbour may send in total."""
        self.low_at_bytes = CREDIT_BYTES // 2
        """Low watermark: at this value of `received_bytes` the neighbour has used half of its credit."""

    def raise_send_limit(self, granted_bytes: int) -> None:
        """Apply a grant from the neighbour; an older one that arrives late changes nothing."""
        self.send_limit_bytes = max(self.send_limit_bytes, granted_bytes)

    def correct_received(self, spent_bytes: int) -> None:
        """Apply the neighbour's own count of sent bytes; it includes records that were lost."""
        if spent_bytes <= self.granted_bytes + CREDIT_BYTES:
            self.received_bytes = spent_bytes

    def should_grant(self, free_bytes: int) -> bool:
        """Return whether the neighbour has used half of its credit and there is capacity to grant more."""
        if self.received_bytes < self.low_at_bytes:
            return False
        left_bytes = self.granted_bytes - self.received_bytes
        return min(CREDIT_BYTES, free_bytes) - left_bytes >= CREDIT_STEP_BYTES

    def grant(self, free_bytes: int) -> None:
        """Raise the neighbour's limit as far as the free capacity allows."""
        self.granted_bytes = self.received_bytes + min(CREDIT_BYTES, free_bytes)
        self.low_at_bytes = self.granted_bytes - CREDIT_BYTES // 2
