"""A fleet of real mesh cores on virtual time, without clocks and sockets.

It plays the driver of every device: after each event, the device seals, sends, commits and delivers, in this order.
Each device has a `Disk`, so a restart loses what was not committed. `links.py` simulates links and frames.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.events import (
    CloseLink,
    DeliveryEvent,
    Gap,
    ProtocolViolation,
    UndeliveredMessage,
)
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import UNKNOWN
from flockmq_broker.mesh.state_machine import Mesh
from sim.device import NEVER_NS, Device
from sim.disk import Disk
from sim.links import Links
from sim.path import PathConditions
from sim.publishing import grouped
from sim.randomness import stream
from sim.watcher import CrashKind, Watcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_broker.mesh.wire.tags import Authenticator
    from sim.links import Edge

__all__ = ["WALL_MS", "Network"]

WALL_MS: Final = 1_800_000_000_000
"""The wall time at the start, in milliseconds since 1970. All devices know it as a lower bound of the time."""
CHECKPOINT_MS: Final = 5_000
"""Interval between checkpoints, as in the real store."""


class Network(Links):
    """Devices with links between them.

    Args:
        names: The devices, which all boot at once.
        edges: The links between them.
        seed: The seed for all random numbers.
        loss: The probability that a frame is lost, on paths without conditions of their own.
        reorder: Whether frames overtake each other on such paths.
        latency_ms: The minimum and mean latency of such paths.
        incarnation_max: The first incarnation of each device is drawn up to this, as in the store.
        grain_ms: Arrival times are rounded up to multiples of this. Frames that arrive at the same time share a turn,
            as in a busy event loop. With 0, each frame has a turn of its own.
        recording: Whether devices keep everything they receive, for tests.
        watchers: Notified of everything that happens.
        make_authenticator: Returns the authenticator of a device that boots; None for a fleet without integrity tags.
        clocks: By device: by how many ms its wall clock is wrong, and whether it counts as synchronised.
        media: By device: whether it is WIRED or WIRELESS. The others state no medium.
    """

    def __init__(
        self,
        names: Iterable[str],
        edges: Iterable[Edge],
        seed: int = 0,
        *,
        loss: float = 0.0,
        reorder: bool = False,
        latency_ms: tuple[float, float] = (1, 3),
        incarnation_max: int = 1,
        grain_ms: float = 0,
        recording: bool = True,
        watchers: Iterable[Watcher] = (),
        make_authenticator: Callable[[str], Authenticator] | None = None,
        clocks: Mapping[str, tuple[int, bool]] | None = None,
        media: Mapping[str, int] | None = None,
    ) -> None:
        least_ms, mean_ms = latency_ms
        conditions = PathConditions(
            least_ms, mean_ms - least_ms, loss=loss, reorder=0.5 if reorder else 0.0
        )
        devices = {name: Device(name) for name in names}
        super().__init__(devices, edges, seed, conditions, grain_ms)
        self.random = stream(seed, "network")
        self.recording = recording
        self.watchers = list(watchers)
        self._make_authenticator = make_authenticator
        self.media = dict(media or {})
        for name, device in self.devices.items():
            random = stream(seed, f"disk {name}")
            device.disk = Disk(random.randint(1, incarnation_max))
        for name, clock in (clocks or {}).items():
            self.devices[name].wall_skew_ms, self.devices[name].synchronised = clock
        for name in self.devices:
            self.boot(name)
        for edge in self.edges:
            self.connect(edge)

    # Devices.

    def boot(self, name: str) -> None:
        """Boot a device from its disk."""
        device = self.devices[name]
        device.boots += 1
        device.timer_ns = NEVER_NS
        device.checkpoint_ns = self.now_ns + CHECKPOINT_MS * MS
        for watcher in self.watchers:
            watcher.booted(self.now_ns, name)
        mesh = device.mesh = Mesh(
            name,
            stream(self.seed, f"mesh {name} {device.boots}"),
            now_ns=self.now_ns,
            wall_ms=self.wall_ms(device),
            restored=device.disk.boot(),
            authenticator=self._make_authenticator(name) if self._make_authenticator else None,
            earliest_ms=WALL_MS,
        )
        mesh.set_wall_clock(self.wall_ms(device), self.now_ns, synchronised=device.synchronised)
        mesh.neighbours.set_medium(self.media.get(name, UNKNOWN), self.now_ns)
        mesh.neighbours.set_fleet_size(len(self.devices))
        self.note(f"boot {name}")
        self.turn(name)

    def wall_ms(self, device: Device) -> int:
        """Return the time on a device's wall clock."""
        return max(WALL_MS + self.now_ns // MS + device.wall_skew_ms, 0)

    def set_wall_clock(self, name: str, *, skew_ms: int, synchronised: bool) -> None:
        """Set the offset of a device's wall clock."""
        device = self.devices[name]
        device.wall_skew_ms, device.synchronised = skew_ms, synchronised
        if device.mesh is not None:
            device.mesh.set_wall_clock(self.wall_ms(device), self.now_ns, synchronised=synchronised)

    def kill(
        self,
        name: str,
        *,
        disk_lost: bool = False,
        how: CrashKind | None = None,
        silent: bool = False,
    ) -> None:
        """Stop a device. Neighbours notice unless it is `silent`."""
        device = self.devices[name]
        how = how or (CrashKind.DISK if disk_lost else CrashKind.KILLED)
        for watcher in self.watchers:
            watcher.dying(name)
        device.mesh, device.crash, device.crash_before_commit = None, None, False
        if how is CrashKind.DISK:
            device.disk = Disk(self.random.randrange(1, 1 << 24))
        elif how is CrashKind.POWER:
            device.disk.cut_power()
        self.note(f"{how} {name}")
        for watcher in self.watchers:
            watcher.died(self.now_ns, name, how)
        self._device_gone(device, silent=silent)

    def restart(self, name: str) -> None:
        """Boot a device and connect it to its neighbours."""
        self.boot(name)
        for edge in self.edges:
            if name in edge and edge not in self.cut:
                self.connect(edge)

    def publish(self, name: str, topic: str, payload: bytes, **options: Any) -> int:
        """Publish in a turn of its own. The options are those of `grouped`."""
        clock = self.devices[name].running.publish(
            topic, payload, self.now_ns, **grouped(**options)
        )
        self.turn(name)
        return clock

    # Turns.

    def turn(self, name: str) -> None:
        """End a turn of a device, as the driver does."""
        device = self.devices[name]
        mesh = device.running
        mesh.finish_bundles(self.now_ns)
        if mesh.must_store_before_sending:
            self._commit(device, mesh)
        served = mesh.peers_to_serve(self.now_ns)
        for path in device.paths.values():
            if path.up and path.target in served:
                self._send(path, mesh)
        if device.crash_before_commit and device.crash is not None:
            self.kill(name, how=device.crash, silent=True)  # sent frames still arrive
            return
        self._commit(device, mesh)
        if self.now_ns >= device.checkpoint_ns:
            device.checkpoint_ns = self.now_ns + CHECKPOINT_MS * MS
            device.disk.checkpoint()
            for watcher in self.watchers:
                watcher.checkpointed(name)
        if device.crash is not None:
            self._crash_before_delivery(device, device.crash)
            return
        while mesh.events:
            event = mesh.events.popleft()
            self._event(device, event)
        due_ns = mesh.next_timer()
        if due_ns < device.timer_ns:
            device.timer_ns = due_ns
            self.at(due_ns, self._timer, (device, device.boots, due_ns))

    def _commit(self, device: Device, mesh: Mesh) -> None:
        changes = mesh.take_changes()
        if changes:
            device.disk.commit(changes)
            if device.disk.full:
                return
            for watcher in self.watchers:
                watcher.committed(self.now_ns, device.name, changes)

    def _crash_before_delivery(self, device: Device, how: CrashKind) -> None:
        """Crash after the commit and before events are delivered, which is the worst moment."""
        while device.running.events:
            event = device.running.events.popleft()
            if isinstance(event, DeliveryEvent):
                for watcher in self.watchers:
                    watcher.undelivered(device.name, event)
        self.kill(device.name, how=how)

    def _event(self, device: Device, event: object) -> None:
        match event:
            case DeliveryEvent(origin, _, messages, rebuild, _):
                if self.recording:
                    device.received += [
                        (origin, m.clock, m.topic, m.payload, rebuild) for m in messages
                    ]
                for watcher in self.watchers:
                    watcher.delivered(self.now_ns, device.name, event)
                self.note(f"delivered {device.name} {origin} {messages[-1].clock} {rebuild}")
            case Gap():
                device.gaps.append(event)
                for watcher in self.watchers:
                    watcher.lost(self.now_ns, device.name, event)
                self.note(f"gap {device.name} {event}")
            case UndeliveredMessage():
                device.undelivered.append(event)
                self.note(f"undelivered {device.name} {event}")
            case ProtocolViolation():
                device.violations.append(event)
            case CloseLink(peer):
                path = self.path(device.name, peer)
                if path.up:
                    self._close(path)

    def _timer(self, what: tuple[Device, int, int]) -> None:
        device, boots, due_ns = what
        if device.mesh is None or device.boots != boots or device.timer_ns != due_ns:
            return
        device.timer_ns = NEVER_NS
        if device.mesh.next_timer() <= self.now_ns:
            device.mesh.handle_timer(self.now_ns)
        self.turn(device.name)

    # Results.

    def payloads(self, name: str, *, rebuild: bool | None = None) -> list[bytes]:
        """Return the payloads that a device received, in order; only history, only news, or both."""
        received = self.devices[name].received
        return [row[3] for row in received if rebuild is None or row[4] is rebuild]

    def retained(self, name: str) -> dict[str, bytes]:
        """Return a device's retained values, without tombstones."""
        mesh = self.devices[name].running
        return {topic: entry.payload for topic, entry in mesh.retained.items() if entry.payload}
