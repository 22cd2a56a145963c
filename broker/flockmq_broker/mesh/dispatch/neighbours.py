"""Exchanges facts about the links between the mesh and its driver.

The mesh has no sockets, so it must be told that a link runs through a hub, that the device is wireless, or that a
*direct message* has crossed a link without passing through the mesh. In return, only the mesh knows whether a neighbour
has finished its handshake, and whether it keeps up. Frames do not pass here; see `state_machine.py` for those.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.admission.name_search import NameSearch
    from flockmq_broker.mesh.dispatch.control_handler import ControlHandler
    from flockmq_broker.mesh.forwarding.attachments import Attachments
    from flockmq_broker.mesh.link.peer import PeerStatistics
    from flockmq_broker.mesh.state import MeshState


class Neighbours:
    """The state and the settings of the mesh's links, as the driver sees them."""

    def __init__(
        self,
        state: MeshState,
        name_search: NameSearch,
        attachments: Attachments,
        control_handler: ControlHandler,
    ) -> None:
        self._state = state
        self._name_search = name_search
        self._attachments = attachments
        self._control_handler = control_handler

    def is_established(self, name: str) -> bool:
        """Return whether a neighbour's end of the link is up."""
        peer = self._state.peers.get(name)
        return peer is not None and peer.established

    def boot_of(self, name: str) -> int:
        """Return the boot number of a neighbour; 0 if it is unknown or has none."""
        return self._name_search.boot_of(name)

    def outruns_fast_link(self, now_ns: int) -> bool:
        """Return whether even a fast link cannot keep up, so that QoS 0 publishers must pause or lose messages."""
        return any(peer.is_outrun(now_ns) for peer in self._state.peers.values())

    def statistics(self) -> tuple[PeerStatistics, ...]:
        """Return the state of each link, in the order of the neighbours' names."""
        peers = self._state.peers
        return tuple(peers[name].statistics() for name in sorted(peers))

    def is_sending(self) -> bool:
        """Return whether a paced link has not yet carried all that is queued for it, apart from light traffic."""
        return any(peer.window.is_busy() for peer in self._state.peers.values())

    def awaits_read_back(self, now_ns: int) -> bool:
        """Return whether output waits for a new neighbour to send its copies of this device's retained values."""
        peers = self._state.peers.values()
        return any(now_ns < peer.exchange.read_back_wait.until_ns for peer in peers)

    def accepts_direct(self, name: str) -> bool:
        """Return whether a neighbour accepts direct messages: it has answered a ping, and has a boot number."""
        peer = self._state.peers.get(name)
        return peer is not None and peer.rtt_ns is not None and self.boot_of(name) != 0

    def on_direct(self, name: str, frame_bytes: int, now_ns: int) -> None:
        """Count a direct message from a neighbour, which shows that it is alive."""
        peer = self._state.peers.get(name)
        if peer is not None:
            peer.on_frame(frame_bytes, now_ns)

    def on_direct_sent(self, name: str, frame_bytes: int) -> None:
        """Count a direct message to a neighbour."""
        peer = self._state.peers.get(name)
        if peer is not None:
            peer.frame_builder.count_sent(1, frame_bytes)

    def accepts_deflated(self, name: str) -> bool:
        """Return whether a neighbour's hello has allowed deflated frames."""
        peer = self._state.peers.get(name)
        return peer is not None and peer.hello is not None and peer.hello.inflates

    def on_deflated(self, name: str, saved_bytes: int) -> None:
        """Deduct what deflation has saved from the bytes sent to a neighbour."""
        self._state.peers[name].frame_builder.count_sent(0, -saved_bytes)

    def on_inflated(self, name: str, saved_bytes: int) -> None:
        """Deduct what deflation has saved from the bytes received from a neighbour."""
        self._state.peers[name].on_inflated(saved_bytes)

    def on_inflation_failed(self, name: str, reason: str, now_ns: int) -> None:
        """Report a frame that does not inflate, and close its link, since later frames depend on that one."""
        peer = self._state.peers[name]
        if not peer.closing:
            self._state.report_bad_frame(peer, reason, now_ns)
            self._state.close_link(peer, reason)

    def count_losses(self, name: str, losses: int, now_ns: int) -> None:
        """Take a link's running count of lost packets. The link is *lossy* for a while after each rise."""
        if (peer := self._state.peers.get(name)) is not None:
            peer.loss.update(losses, now_ns)
            if now_ns < peer.loss.until_ns and peer.role.sent.clean_links:
                self._attachments.needs_review = True

    def mark_hub_link(self, name: str) -> None:
        """Note that a link runs through a hub, which delays it, and does not prove who the neighbour is."""
        self._state.peers[name].exchange.is_direct = False
        self.disable_window(name)

    def disable_window(self, name: str) -> None:
        """Stop pacing a link by its delay, because a hub or the neighbour's padding causes that delay."""
        peer = self._state.peers.get(name)
        if peer is not None and peer.window.is_paced:
            peer.window.disable()
            self._attachments.needs_review = True

    def set_medium(self, medium: int, now_ns: int) -> None:
        """Set how this device is connected to the network, and announce a change to the neighbours.

        A WIRELESS device may leave the relaying to one WIRED neighbour, its *uplink*, which saves airtime.
        A device whose medium is unknown takes neither role.
        """
        if medium != self._attachments.medium:
            self._attachments.medium, self._attachments.needs_review = medium, True
            for peer in self._state.peers.values():
                self._control_handler.send_hello(peer, now_ns)

    def set_fleet_size(self, devices: int) -> None:
        """Tell the mesh how many devices the fleet has.

        A link that does not push a reliable bundle normally announces it, so that the neighbour notices a loss. In a
        large fleet, a link omits these announcements if two common neighbours of its ends can repair the loss just as
        fast (`forwarding/detours.py`).
        """
        if self._state.fleet_size.update(devices):
            self._attachments.needs_review = True

    def has_uplink(self) -> bool:
        """Return whether this device leaves the relaying to a neighbour."""
        return bool(self._attachments.uplinks)

    def watch_uplinks(self, on_overdue: Callable[[], None]) -> None:
        """Register a callback for whenever an uplink of this device fails to answer a ping in time."""
        self._attachments.overdue_watchers.append(on_overdue)

    def search_name(self, device: str, boot: int, now_ns: int) -> None:
        """Search the mesh for a duplicate of a connecting device's name; a `NameSearchResult` event follows."""
        self._name_search.search(device, boot, now_ns)

    def cancel_name_search(self, device: str, boot: int) -> None:
        """Cancel a search, whose result is no longer needed."""
        self._name_search.cancel(device, boot)
