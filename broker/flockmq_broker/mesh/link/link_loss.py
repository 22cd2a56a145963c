"""Knows whether a link is *lossy*: its TCP connection has lately lost a packet.

Only the driver can tell, since a delay looks the same to the mesh whether a packet was lost or a device is busy. A
lossy link carries obstacle updates that it would otherwise only announce (`forwarding/decision.py`), and its ends get a
copy of each flood from every neighbour (`forwarding/backups.py`).
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS

LOSS_REMEMBERED_MS: Final = 5_000
"""How long a link is lossy after a lost packet. A link of a swarm carries about 80 packets in that time, so it is lossy
almost always at 5 % loss, and seldom at 0.1 %."""


class LinkLoss:
    """Watches a link's count of lost packets."""

    __slots__ = ("_losses", "until_ns")

    def __init__(self) -> None:
        self._losses = 0
        self.until_ns = 0
        """The link is lossy before this time."""

    def update(self, losses: int, now_ns: int) -> None:
        """Take the present count. It may fall, when a retransmission proves needless."""
        if losses > self._losses:
            self.until_ns = now_ns + LOSS_REMEMBERED_MS * MS
        self._losses = losses
