"""Checks that no acknowledged message is lost silently.

A message that one surviving device holds must reach all devices, also those that have reported it in a gap. A message
that no device holds must be reported as a gap.

A message is acknowledged once it is on its publisher's disk at the end of a turn. A publisher that loses its disk
starts a new incarnation without knowing its last position. A device that receives this incarnation first skips the rest
of the old one; all others must receive the rest while a running device holds it.

Exceptions:
- A device need not receive a message that was published before it had any state.
- A gap is legitimate if no reachable device had held the bundle for long enough to report it, or if links had changed
  within the time that a device waits before it gives up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.checkers.checker import Checker
from sim.reach import connected_devices

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import DeliveryEvent, Gap
    from sim.checkers.delivery import DeliveryChecker
    from sim.ledger import Ledger
    from sim.network import Network
    from sim.watcher import PublishedMessage

__all__ = ["LossChecker"]

SETTLED_NS: Final = 5_000_000_000
"""GAP_TIMEOUT_MS of the mesh: the minimum time for which a gap is repaired."""
ANNOUNCED_NS: Final = 2_000_000_000
"""DIGEST_INTERVAL_MAX_MS of the mesh: neighbours may not yet know of bundles that arrived more recently."""
NEWCOMER_NS: Final = 4_000_000_000
"""JOIN_WAIT_MS of the mesh plus one digest interval. Messages that neighbours passed before a device joined are history
to that device, not a loss."""


class LossChecker(Checker):
    """Checks at-least-once delivery."""

    guarantee = "nothing acknowledged is lost"

    def __init__(
        self, ledger: Ledger, delivery: DeliveryChecker, network: Network, *, tight: bool
    ) -> None:
        super().__init__()
        self._ledger = ledger
        self._delivery = delivery
        self._network = network
        self._gaps: dict[str, dict[tuple[str, int], list[Gap]]] = {}
        """By device, then by stream."""
        self._published: dict[str, list[PublishedMessage]] = {}
        """By publisher: all its messages, in order."""
        self._tight = tight
        self._reaches: dict[str, list[str]] = {}
        self._reach_of_ns = -1
        """The network's `reach_changed_ns` for which the cache `_reaches` is valid."""
        self._spread: set[int] = set()
        """Serial numbers received by a device other than the publisher."""

    def published(self, now_ns: int, message: PublishedMessage) -> None:
        """Record a message under its publisher."""
        self._published.setdefault(message.origin, []).append(message)

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """Record which messages have left their publisher."""
        if device != event.origin:
            for message in self._ledger.find_all(event):
                if message is not None:
                    self._spread.add(message.serial)

    def lost(self, now_ns: int, device: str, gap: Gap) -> None:
        """Check that no reachable device still held the messages of a reported gap."""
        gaps = self._gaps.setdefault(device, {})
        gaps.setdefault((gap.origin, gap.lane), []).append(gap)
        if now_ns - self._network.reach_changed_ns < SETTLED_NS:
            return
        reach = self._reach(device)
        for message in self._published.get(gap.origin, []):
            if _covers(gap, message) and not message.retained:
                holder = self._holder(message, reach, now_ns - ANNOUNCED_NS)
                known = message.serial in self._delivery.received[device].known
                if holder is not None and not known and not message.expired(now_ns):
                    self.violated(
                        now_ns, device, f"{message.serial} was given up although {holder} holds it"
                    )

    def _reach(self, device: str) -> list[str]:
        """Return the devices that could have filled a gap.

        If logs have evicted bundles, these are only the neighbours, since no device fetches bundles for another.
        """
        network = self._network
        if self._reach_of_ns != network.reach_changed_ns:
            self._reach_of_ns, self._reaches = network.reach_changed_ns, {}
        if device not in self._reaches:
            reach = connected_devices(network, device)
            self._reaches |= dict.fromkeys(reach, reach)
        reach = self._reaches[device]
        meshes = (network.devices[name].mesh for name in reach)
        if not any(mesh is not None and mesh._state.log.evicted for mesh in meshes):
            return reach
        return [other for edge in network.up if device in edge for other in edge]

    def missing(self, core: list[str]) -> list[tuple[str, PublishedMessage]]:
        """Return (device, message) for each message that a core device lacks although another one holds it."""
        required = {message.serial: message for message in self._required(self._network.now_ns)}
        lacking: dict[int, list[str]] = {}
        for name in core:
            for serial in required.keys() - self._delivery.received[name].known:
                if self._lacks(name, required[serial]):
                    lacking.setdefault(serial, []).append(name)
        return [
            (name, required[serial])
            for serial, names in sorted(lacking.items())
            if self._holder(required[serial], core) is not None
            for name in names
        ]

    def still_missing(
        self, rows: list[tuple[str, PublishedMessage]], core: list[str]
    ) -> list[tuple[str, PublishedMessage]]:
        """Return which of these messages are still missing and still held."""
        now_ns = self._network.now_ns
        held: dict[int, bool] = {}
        left = []
        for name, message in rows:
            if message.expired(now_ns) or not self._lacks(name, message):
                continue
            if message.serial not in held:
                held[message.serial] = self._holder(message, core) is not None
            if held[message.serial]:
                left.append((name, message))
        return left

    def finish(self, core: list[str]) -> None:
        """Check a core of devices that was healed and had time to converge."""
        now_ns = self._network.now_ns
        for name, message in self.missing(core):
            holder = self._holder(message, core)
            text = f"{_described(message)} never arrived although {holder} holds it"
            self.violated(now_ns, name, text)
        for message in self._required(now_ns):
            if message.forgotten or self._holder(message, core) is not None:
                continue
            if message.serial not in self._spread and message.origin in core and not self._tight:
                text = f"{_described(message)} is on no disk, and reached no other device"
                self.violated(now_ns, message.origin, text)
            for name in core:
                settled_ns = self._delivery.received[name].born_ns + NEWCOMER_NS
                if (
                    message.at_ns > settled_ns
                    and self._lacks(name, message)
                    and not self._reported(name, message)
                    and self._received_later(name, message)
                ):
                    text = f"{_described(message)} was skipped without a reported gap"
                    self.violated(now_ns, name, text)

    def _required(self, now_ns: int) -> list[PublishedMessage]:
        return [
            message
            for message in self._ledger.messages
            if message.acknowledged
            and not message.retained
            and not message.to
            and not message.expired(now_ns)
        ]

    def _lacks(self, name: str, message: PublishedMessage) -> bool:
        received = self._delivery.received[name]
        return (
            message.serial not in received.known
            and message.serial not in received.doubtful
            and message.at_ns >= received.born_ns
            and not self._is_history(name, message)
            and not (message.forgotten and self._skipped_by_new_incarnation(name, message))
        )

    def _is_history(self, name: str, message: PublishedMessage) -> bool:
        """Return whether a message is history to a device that joined shortly before it was published."""
        mesh = self._network.devices[name].mesh
        if mesh is None or message.at_ns > self._delivery.received[name].born_ns + NEWCOMER_NS:
            return False
        lane, position = message.positions[-1]
        return mesh._state.log.low_water_marks.get((message.origin, lane), (0, 0)) >= position

    def _skipped_by_new_incarnation(self, name: str, message: PublishedMessage) -> bool:
        """Return whether the device has passed to a later incarnation, whose publisher had forgotten the message."""
        mesh = self._network.devices[name].mesh
        if mesh is None:
            return False
        lane, (incarnation, _) = message.positions[-1]
        stream = mesh._state.streams.reliable.get((message.origin, lane))
        return stream is not None and stream.position[0] > incarnation

    def _reported(self, name: str, message: PublishedMessage) -> bool:
        """Return whether the device reported the message in a gap."""
        gaps = self._gaps.get(name, {})
        return any(
            _covers(gap, message)
            for lane, _ in message.positions
            for gap in gaps.get((message.origin, lane), [])
        )

    def _received_later(self, name: str, message: PublishedMessage) -> bool:
        """Return whether the device received a later message of the same publisher and lane."""
        known = self._delivery.received[name].known
        return any(
            other.serial in known
            and other.serial > message.serial
            and other.priority == message.priority
            and other.acknowledged
            and not other.retained  # its value may arrive by reconciliation, before its bundle
            for other in self._published[message.origin]
        )

    def _holder(
        self, message: PublishedMessage, among: list[str], upto_ns: int | None = None
    ) -> str | None:
        """Return a device that received the message by `upto_ns` and still holds it, or None."""
        for name in among:
            mesh = self._network.devices[name].mesh
            received_ns = self._delivery.received[name].this_boot.get(message.serial)
            if (
                mesh is None
                or received_ns is None
                or (upto_ns is not None and received_ns > upto_ns)
            ):
                continue
            log = mesh._state.log
            stream = (message.origin, message.positions[-1][0])
            low_water = log.low_water_marks.get(stream, (0, 0))
            if not log.evicted or any(place > low_water for _, place in message.positions):
                return name
        return None


def _covers(gap: Gap, message: PublishedMessage) -> bool:
    return gap.origin == message.origin and any(
        lane == gap.lane and gap.after < position <= gap.upto
        for lane, position in message.positions
    )


def _described(message: PublishedMessage) -> str:
    at_ms = message.at_ns // 1_000_000
    return f"{message.serial} of {message.origin} (at {at_ms} ms, {message.positions})"
