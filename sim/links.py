"""Links between simulated devices: when sessions start and end, and when frames arrive.

A link consists of two `Path`s. A side that closes its link notifies the other, as a socket does if packets get through,
and dials again. `Network` implements what a device does in a turn.
"""

from __future__ import annotations

import abc
from typing import TYPE_CHECKING, Final
from zlib import crc32

from flockmq_broker.mesh.limits import MS
from sim.path import Path
from sim.randomness import stream
from sim.virtual_time import VirtualTime

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.mesh.state_machine import Mesh
    from sim.device import Device
    from sim.path import PathConditions

__all__ = ["Edge", "Links"]

Edge = tuple[str, str]

REDIAL_MS: Final = 100
"""The pause before dialling again. Real devices back off, which would only make simulations longer."""
EVENTS_MAX: Final = 20_000
"""The maximum number of events in a virtual second is EVENTS_MAX plus EVENTS_PER_DEVICE_MAX for each device. More
events indicate a livelock. Both values are estimates, not measured."""
EVENTS_PER_DEVICE_MAX: Final = 2_000


class Links(VirtualTime, abc.ABC):
    """The links of one simulation.

    Args:
        devices: The devices, by name.
        edges: The links, which start with `connect`.
        seed: The seed for all random numbers.
        conditions: The default conditions of all paths.
        grain_ms: Arrival times are rounded up to multiples of this; 0 for exact times.
    """

    def __init__(
        self,
        devices: dict[str, Device],
        edges: Iterable[Edge],
        seed: int,
        conditions: PathConditions,
        grain_ms: float,
    ) -> None:
        super().__init__(EVENTS_MAX + EVENTS_PER_DEVICE_MAX * len(devices))
        self.devices = devices
        self.edges: list[Edge] = [_edge(*edge) for edge in edges]
        self.seed = seed
        self.conditions = conditions
        self._grain_ns = int(grain_ms * MS)
        self.cut: set[Edge] = set()
        """Links that cannot be dialled."""
        self.frames = 0
        self.frame_bytes = 0
        self.reach_changed_ns = self.now_ns
        """When a link last came up or went down."""
        self._sessions: dict[Edge, int] = {}

    @abc.abstractmethod
    def turn(self, name: str) -> None:
        """End a turn of a device, because something has changed."""

    def _run_turn(self, what: tuple[str, Mesh]) -> None:
        """End a turn that an event caused, if the device still runs."""
        name, mesh = what
        self.devices[name].turn_ns = -1
        if self.devices[name].mesh is mesh:
            self.turn(name)

    # Default conditions of all paths.

    @property
    def loss(self) -> float:
        """The probability that a frame is lost."""
        return self.conditions.loss

    @loss.setter
    def loss(self, value: float) -> None:
        self.conditions.loss = value

    # Sessions.

    @property
    def up(self) -> list[Edge]:
        """The links that both sides consider up, sorted."""
        return [edge for edge in sorted(self._sessions) if self._is_up(edge)]

    def connect(self, edge: Edge) -> None:
        """Start a session if both devices are running and have no session with each other."""
        a, b = edge
        if self._is_up(edge) or not (self.devices[a].mesh and self.devices[b].mesh):
            return
        paths = self.path(a, b), self.path(b, a)
        if any(path.blocked for path in paths):
            self.after(REDIAL_MS, self._redial, edge)
            return
        session = self._sessions[edge] = self._sessions.get(edge, 0) + 1
        for path in paths:
            path.open(session)
            self.devices[path.source].running.link_up(path.target, self.now_ns)
        self.reach_changed_ns = self.now_ns
        self.note(f"up {a} {b}")
        self.turn(a)
        self.turn(b)

    def disconnect(self, edge: Edge) -> None:
        """End a session. Both sides notice at once."""
        for path in (self.path(*edge), self.path(*edge[::-1])):
            self._side_down(path)

    def partition(self, edges: Iterable[Edge]) -> None:
        """Cut links: their sessions end, and they cannot be dialled."""
        for edge in edges:
            self.cut.add(edge)
            self.disconnect(edge)

    def heal(self) -> None:
        """Restore all links that were cut."""
        cut, self.cut = self.cut, set()
        for edge in sorted(cut):
            self.connect(edge)

    def block(self, source: str, target: str, *, blocked: bool) -> None:
        """Silently stop all frames from `source` to `target`, or let them through again."""
        path = self.path(source, target)
        path.blocked = blocked
        self.note(f"blocked {source} {target} {blocked}")
        if not blocked:
            self._schedule(path)

    def clog(self, source: str, target: str, until_ns: int) -> None:
        """Delay all frames until `until_ns`."""
        self.path(source, target).clogged_until_ns = until_ns

    def trickle(self, source: str, target: str, until_ns: int, pause_ns: int) -> None:
        """Let single frames through with a pause between them, until `until_ns`."""
        path = self.path(source, target)
        path.trickle_until_ns, path.trickle_ns = until_ns, pause_ns

    def path(self, source: str, target: str) -> Path:
        """Return one direction of a link."""
        paths = self.devices[source].paths
        path = paths.get(target)
        if path is None:
            random = stream(self.seed, f"path {source} {target}")
            path = paths[target] = Path(source, target, self.conditions, random)
        return path

    def _is_up(self, edge: Edge) -> bool:
        one, other = self.path(*edge), self.path(*edge[::-1])
        return one.up and other.up and one.session == other.session

    def _side_down(self, path: Path) -> None:
        if path.up:
            path.up = False
            self.reach_changed_ns = self.now_ns
            path.queue.clear()
            path.in_flight_bytes = 0
            mesh = self.devices[path.source].mesh
            if mesh is not None:
                mesh.link_down(path.target, self.now_ns)
                self.at(self.now_ns, self._run_turn, (path.source, mesh))
            self.note(f"down {path.source} {path.target}")

    def _close(self, path: Path) -> None:
        """Close a device's side of a link, and notify the other side if the path is not blocked."""
        session = path.session
        self._side_down(path)
        if not path.blocked:
            self.at(self.now_ns + path.delay_ns(), self._closed, (path, session))
        self.after(REDIAL_MS, self._redial, _edge(path.source, path.target))

    def _closed(self, what: tuple[Path, int]) -> None:
        path, session = what
        back = self.path(path.target, path.source)
        if back.up and back.session == session:
            self._side_down(back)
            self.after(REDIAL_MS, self._redial, _edge(path.source, path.target))

    def _redial(self, edge: Edge) -> None:
        if edge not in self.cut:
            self.connect(edge)

    def _device_gone(self, device: Device, *, silent: bool) -> None:
        """End the sessions of a device that has stopped. Neighbours notice unless it was `silent`."""
        name = device.name
        for other, path in device.paths.items():
            was_up, path.up = path.up, False
            self.reach_changed_ns = self.now_ns
            back = self.path(other, name)
            if was_up and back.up and not silent:
                self._side_down(back)
                self.after(REDIAL_MS, self._redial, _edge(name, other))

    # Frames.

    def _send(self, path: Path, mesh: Mesh) -> None:
        free_bytes = path.conditions.capacity_bytes - path.in_flight_bytes
        if free_bytes <= 0:
            free_bytes, path.starved = 0, True
        frames = mesh.frames_to_send(path.target, free_bytes, self.now_ns)
        if not frames:
            return
        conditions = path.conditions
        if path.losses:
            mesh.neighbours.count_losses(path.target, path.losses, self.now_ns)
        for frame in frames:
            self.frames += 1
            self.frame_bytes += len(frame)
            path.sent_frames += 1
            path.sent_bytes += len(frame)
            at_ns = path.transmit(frame, self.now_ns) + path.delay_ns()
            if self._grain_ns:
                at_ns += -at_ns % self._grain_ns
            if conditions.loss and path.random.random() < conditions.loss:
                continue
            if conditions.reorder and path.random.random() < conditions.reorder:
                self.at(at_ns, self._stray, (path, path.session, frame))
            else:
                path.add(frame, at_ns)
            if conditions.duplicate and path.random.random() < conditions.duplicate:
                self.at(at_ns + path.delay_ns(), self._stray, (path, path.session, frame))
        self._schedule(path)

    def _schedule(self, path: Path) -> None:
        if path.queue and not path.head_due and not path.blocked:
            path.head_due = True
            self.at(path.queue[0][0], self._arrive, path)

    def _arrive(self, path: Path) -> None:
        path.head_due = False
        if not path.queue or path.blocked:
            return
        due_ns = max(path.queue[0][0], path.clogged_until_ns)
        if due_ns > self.now_ns:
            path.head_due = True
            self.at(due_ns, self._arrive, path)
            return
        frame = path.take(self.now_ns)
        self._schedule(path)
        self._receive(path, frame)
        if path.starved and path.up and self.devices[path.source].mesh is not None:
            path.starved = False
            self.turn(path.source)

    def _stray(self, what: tuple[Path, int, bytes]) -> None:
        path, session, frame = what
        if session == path.session and not path.blocked:
            self._receive(path, frame)

    def _receive(self, path: Path, frame: bytes) -> None:
        back = self.path(path.target, path.source)
        mesh = self.devices[path.target].mesh
        if mesh is None or not back.up or back.session != path.session:
            return
        self.note_bytes(b"%d" % crc32(frame))
        mesh.receive(path.source, frame, self.now_ns)
        device = self.devices[path.target]
        if not self._grain_ns:
            self.turn(path.target)
        elif device.turn_ns != self.now_ns:
            device.turn_ns = self.now_ns
            self.at(self.now_ns, self._run_turn, (path.target, mesh))


def _edge(a: str, b: str) -> Edge:
    return (a, b) if a < b else (b, a)
