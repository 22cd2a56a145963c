"""What the two ends of one link have agreed on: whether it is an ordinary link, a leaf's uplink, or its spare."""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.leaves.withheld import Withheld
from flockmq_broker.mesh.wire.control import Attachment

UNKNOWN: Final = 0
"""The medium of a node without an agent, and of releases up to 0.6.0. All its links are ordinary."""
WIRED: Final = 1
WIRELESS: Final = 2
NEUTRAL: Final = 3
"""The medium of a device that neither is a leaf nor serves one now. Unlike UNKNOWN, it may follow another medium."""
MEDIUM_NAMES: Final = {WIRED: "wired", WIRELESS: "wireless"}

ORDINARY: Final = 0
"""The link takes part in the broadcast trees."""
UPLINK: Final = 1
"""Both ends push every bundle, so the link needs no announcements or prunes."""
SPARE: Final = 2
"""Only flooded bundles are pushed, and nothing is announced. Pings, digests, requests and unicast go on."""
USE_NAMES: Final = {UPLINK: "uplink", SPARE: "spare"}

HOPS_MAX: Final = 16
"""A root that is this many links away counts as unreachable, as in RIP. A longer chain falls into several backbones."""
ALL_LANES: Final = 0x3FF
"""The mask of all lanes. While a leaf relays, no lane may be batched for it."""
DETACHED: Final = Attachment(0, "", HOPS_MAX, ORDINARY, 0)
"""The ATTACHMENT that is assumed for an end that has sent none."""


class LinkRole:
    """The role of one link, and the last ATTACHMENT record of each end."""

    __slots__ = (
        "asked_ns",
        "burst_pings",
        "is_overdue",
        "is_redundant",
        "keeps_withheld",
        "medium",
        "probed_ns",
        "received",
        "rtt_ms",
        "sent",
        "use",
        "withheld",
    )

    def __init__(self) -> None:
        self.medium = UNKNOWN
        """The neighbour's medium."""
        self.sent = self.received = DETACHED
        self.use = ORDINARY
        """The greater of the uses that the two ends have asked for."""
        self.rtt_ms: int | None = None
        """The least recent round trip; None until it is measured."""
        self.burst_pings = 0
        """How many pings have repeated the first measurement."""
        self.withheld = Withheld()
        self.keeps_withheld = False
        """Whether the link fills `withheld` also while it is lazy: since both ends have been leaves or wired."""
        self.probed_ns = 0
        """When this device last probed the neighbour."""
        self.asked_ns: int | None = None
        """Since when a probe is unanswered. Any frame is an answer."""
        self.is_overdue = False
        """Whether the link must answer before it is fit to be an uplink, or a part of a backbone."""
        self.is_redundant = False
        """Whether the link leaves the announcements of reliable bundles to others: see `detours.py`."""

    def is_within_backbone(self) -> bool:
        """Return whether both ends are wired devices of one backbone."""
        sent, received = self.sent, self.received
        return sent.root == received.root and max(sent.hops, received.hops) < HOPS_MAX
