"""Decides what a link gets of a bundle, from the bundle's class and the link's state. `forwarder.py` carries it out.

Plumtree has one rule: push over eager links, and announce over lazy ones. Each other rule says what it buys. The first
rule that applies wins. docs/developers/protocol.md prints them as a table, which a test compares with this code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.link.link_role import SPARE, UPLINK, WIRELESS
from flockmq_broker.mesh.link.shared_frames import may_share_frame
from flockmq_broker.mesh.wire.bundle import RELIABLE, URGENT_PRIORITY
from flockmq_broker.mesh.wire.fanout import FULL_FANOUT, mark_of
from flockmq_broker.mesh.wire.frame import RESENT
from flockmq_broker.mesh.wire.traffic_classes import is_timely

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.tables.log import EncodedBundle

PUSH: Final = 0
BATCH: Final = 1  # push, but in a frame that may wait for the next tick
ANNOUNCE: Final = 2
COPY: Final = 3  # send the whole bundle when its announcement would be due
HOLD_BACK: Final = 4  # keep it for a moment, and send it if the link takes over
ANNOUNCE_AND_HOLD_BACK: Final = 5
SKIP: Final = 6


class BundleClass:
    """What the decision needs to know about a bundle. `sender` is None at its origin."""

    is_small_update = False
    """Whether it is an update, and its origin has lately sent few."""
    is_relayed_in_large_fleet = False
    """Whether it is a flood that this device relays in a large fleet."""

    def __init__(self, stored: EncodedBundle, sender: Peer | None, now_ns: int) -> None:
        self.stored, self.sender, self.now_ns = stored, sender, now_ns
        header = stored.header
        self.mark = mark = mark_of(header)
        self.is_reliable = is_reliable = header.lane & RELIABLE != 0
        self.is_resent = is_resent = is_reliable and stored.hops == RESENT
        self.is_timely = not is_reliable and is_timely(header)
        self.is_flooded = header.lane >> 1 == URGENT_PRIORITY and not (mark or is_resent)


def for_reliable(bundle: BundleClass, peer: Peer, is_lazy: bool) -> int:  # noqa: FBT001 - by position, for speed
    """Return what a link gets of a reliable bundle."""
    role = peer.role
    # Idle spares cut the radio frames of a hall to a quarter.
    if role.use == SPARE and not bundle.is_flooded:
        return SKIP
    # Each device fetches history once, so a split heals with a third of the bytes.
    # A stalled link builds no queue, so when it returns, its first new obstacle takes 150 ms instead of 360 ms.
    if bundle.is_resent or peer.suspended:
        return ANNOUNCE
    # One backup copy instead of all saves five rovers a fifth of their packets.
    if is_lazy and bundle.is_flooded and _is_backed_up(bundle, peer):
        return SKIP
    # A flood gets a new obstacle around a silent link in 5 ms instead of 100 to 260 ms.
    if is_lazy and not (bundle.is_flooded and _floods_over(bundle, peer)):
        # At 10 % loss, copies cut the 99th percentile of a move from 450 to 140 ms.
        if bundle.is_small_update and _needs_copy(bundle, peer):
            return COPY
        # Links that others make redundant (`detours.py`) save nine rovers a seventh of their frames.
        return SKIP if role.is_redundant else ANNOUNCE
    # Shared frames save a swarm with relays a fifth of its frames.
    if role.received.use == UPLINK and may_share_frame(bundle.stored, role, is_muted=False):
        return BATCH
    return PUSH


def for_best_effort(bundle: BundleClass, peer: Peer, is_lazy: bool) -> int:  # noqa: FBT001 - by position, for speed
    """Return what a link gets of a best-effort bundle."""
    role, stored = peer.role, bundle.stored
    if bundle.is_flooded:
        is_lazy = False  # or a silent link of the tree would lose it, since nobody repairs it
    elif role.use == SPARE:
        # Nobody would repair these bundles. Holding them back keeps a failover from losing any.
        is_unwanted = bundle.mark != FULL_FANOUT and peer.mutes.covers(stored.header)
        return SKIP if is_unwanted or _is_echo(bundle.sender, peer) else HOLD_BACK
    # Mutes halve the traffic of nine rovers.
    is_muted = bundle.is_timely and peer.mutes.covers(stored.header)
    if is_muted and (is_lazy or bundle.mark != FULL_FANOUT):
        return SKIP
    # Without a queue of old pictures, a stalled link's first new one takes 0.3 s instead of 1.1 s.
    if is_lazy or (peer.suspended and not bundle.is_timely):
        if bundle.is_flooded:
            return HOLD_BACK if role.keeps_withheld else SKIP
        # Only announcements repair the tree of an origin that sends just heartbeats, which halves their losses.
        return ANNOUNCE_AND_HOLD_BACK if role.keeps_withheld else ANNOUNCE
    return BATCH if may_share_frame(stored, role, is_muted=is_muted) else PUSH


def for_updates_before(flood: BundleClass, peer: Peer, is_lazy: bool) -> int:  # noqa: FBT001 - like the others
    """Return what a link gets of the recent updates that a flood takes along. Eager links have had them."""
    # Streams are delivered in order, so a new obstacle would otherwise wait 50 to 90 ms for a move on a silent link.
    may_lack = peer.role.use == SPARE or (is_lazy and _floods_over(flood, peer))
    return PUSH if may_lack and not peer.suspended else SKIP


def _floods_over(bundle: BundleClass, peer: Peer) -> bool:
    """Return whether a flood takes a lazy link."""
    # Sparing late links saves lagging rovers 40 % of their traffic, and up to half of their delay.
    return not (bundle.is_relayed_in_large_fleet and peer.lateness.is_late)


def _is_backed_up(bundle: BundleClass, peer: Peer) -> bool:
    """Return whether a flood has come straight from its origin, and another relay sends it to a neighbour."""
    origin, sender = bundle.stored.header.origin, bundle.sender
    return sender is not None and sender.name == origin and origin in peer.role.backed_up


def _needs_copy(bundle: BundleClass, peer: Peer) -> bool:
    """Return whether packets are being lost around a lazy link, and it has the room for a copy."""
    sender, now_ns = bundle.sender, bundle.now_ns
    if now_ns >= peer.loss.until_ns and (sender is None or now_ns >= sender.loss.until_ns):
        return False
    # More copies would add a tenth to the bytes, though they would shorten the delay by a third.
    if peer.role.is_redundant and sender is not None:
        return False
    # Copies would add 40 % to the traffic of lagging rovers.
    is_slow = peer.is_backlogged or peer.lateness.is_late or peer.window.is_busy()
    return peer.window.is_paced and not is_slow


def _is_echo(sender: Peer | None, spare: Peer) -> bool:
    """Return whether a wireless device would only send a bundle from its uplink back into the wired network.

    Holding such bundles back would displace the device's own, which a failover would then lose.
    """
    return sender is not None and sender.role.sent.use == UPLINK and spare.role.medium != WIRELESS
