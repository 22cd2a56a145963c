"""What the two ends of one link have agreed on: whether it is an ordinary link, a leaf's uplink, or its spare."""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.tables.recent_bundles import RecentBundles
from flockmq_broker.mesh.wire.control import Attachment

UNKNOWN: Final = 0
"""The medium of a node that does not say how it is connected, since it has no agent. It has
no uplinks or spares."""
WIRED: Final = 1
WIRELESS: Final = 2
NEUTRAL: Final = 3
"""The medium of a device that is neither a wireless leaf nor serves one. Unlike with UNKNOWN, a device may change to it
from another medium."""
MEDIUM_NAMES: Final = {WIRED: "wired", WIRELESS: "wireless"}

ORDINARY: Final = 0
"""The default role of a link, in which it takes part in the broadcast trees."""
UPLINK: Final = 1
"""The role of a wireless leaf's active link. Both ends push every bundle, so it needs no announcements or prunes."""
SPARE: Final = 2
"""The role of a standby link. It pushes only flooded bundles and announces nothing, but still carries pings, digests,
requests and unicast."""
USE_NAMES: Final = {UPLINK: "uplink", SPARE: "spare"}

HOPS_MAX: Final = 16
"""The hop count at which a backbone's root is unreachable, as in RIP. A longer chain splits into several backbones."""
ALL_LANES: Final = 0x3FF
"""The mask of all lanes. While a leaf relays, no lane may be batched for it."""
DETACHED: Final = Attachment(0, "", HOPS_MAX, ORDINARY, 0)
"""The ATTACHMENT that is assumed for an end that has sent none."""
WITHHELD_MS: Final = 700
"""How long a link keeps a withheld bundle: 400 ms for a leaf to replace a silent uplink, plus one retransmission."""
WITHHELD_BYTES_MAX: Final = 128 * 1024
"""Five times what a robot in a fleet of twelve receives within WITHHELD_MS."""


class LinkRole:
    """The role of one link, and the last ATTACHMENT record of each end."""

    __slots__ = (
        "asked_ns",
        "backed_up",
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
        """How the neighbour is connected: WIRED, WIRELESS, NEUTRAL or UNKNOWN."""
        self.sent = self.received = DETACHED
        self.use = ORDINARY
        """The link's agreed role: the higher of the two ends' requests, in the order ORDINARY, UPLINK, SPARE."""
        self.rtt_ms: int | None = None
        """The minimum of the link's recent round-trip times; None until it is measured."""
        self.burst_pings = 0
        """How many extra pings have been sent to confirm the link's first round-trip measurement."""
        self.withheld = RecentBundles(WITHHELD_MS, WITHHELD_BYTES_MAX)
        """The best-effort bundles that the link has not carried. It sends them first if it takes over."""
        self.keeps_withheld = False
        """Whether unsent bundles are buffered in `withheld` even while the link is lazy (only announces bundles). This
        is set once both ends have been leaves or wired devices."""
        self.probed_ns = 0
        """When this device last probed the neighbour."""
        self.asked_ns: int | None = None
        """When the oldest unanswered probe was sent; None if there is none. Any frame counts as an answer."""
        self.is_overdue = False
        """Whether a probe's answer is overdue. Until it comes, the link is avoided as an uplink or backbone link."""
        self.is_redundant = False
        """Whether the link need not announce reliable bundles, because enough other paths do (`detours.py`)."""
        self.backed_up: set[str] = set()
        """The origins whose floods the neighbour gets from both the origin and another relay (`backups.py`)."""

    def is_within_backbone(self) -> bool:
        """Return whether both ends are wired devices of one backbone."""
        sent, received = self.sent, self.received
        return sent.root == received.root and max(sent.hops, received.hops) < HOPS_MAX
