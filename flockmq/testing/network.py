"""In-memory links between the nodes of one process, which behave like TCP under partitions and crashes.

During a partition nothing arrives, not even the news that the other end has closed. If the partition ends before the
nodes give up the link, everything that was sent arrives late. Data that a node sent before it died still arrives,
unless there is a partition, and then the link closes.

Each write is one packet. A lost one is sent again as soon as a later one is acknowledged, or else after a timeout that
doubles, and later ones wait behind it. Acknowledgements are never lost, and bandwidth is unlimited.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq.testing.conditions import RESEND_S, Conditions
from flockmq_broker.api.node import LINK_AHEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.api.node import BrokerNode, ConstantRatePacer

__all__ = ["LATENCY_S", "Network"]

LATENCY_S: Final = 0.001
"""The least one-way latency, as in a wired network."""


class Network:
    """The running nodes, and the links between them."""

    def __init__(self) -> None:
        self.nodes: dict[str, BrokerNode] = {}
        self.partitions: dict[str, int] = {}
        """By device: the number of its network partition; a device that is not listed is in partition 0."""
        self._ends: dict[tuple[str, str], _End] = {}
        """By device and neighbour: the device's end of their last link."""
        self._conditions = Conditions()
        self._chance = random.Random(0)  # noqa: S311 - no secret

    def impair(self, conditions: Conditions) -> None:
        """Delay and lose packets from now on. On virtual time, the run's seed decides which."""
        self._conditions = conditions
        self._chance.seed()

    def draw_delay_s(self) -> float:
        """Return the time that a packet takes."""
        return max(self._chance.uniform(*self._conditions.delay_s), LATENCY_S)

    def draw_loss(self) -> bool:
        """Return whether a packet is lost."""
        return self._chance.random() < self._conditions.loss

    def reaches(self, one: str, other: str) -> bool:
        """Return whether two devices are in the same partition."""
        return self.partitions.get(one, 0) == self.partitions.get(other, 0)

    def connect(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Deliver what a partition has delayed, and link each pair that is running, reachable and unlinked."""
        for end in list(self._ends.values()):
            end.pass_on()
        for one, other in pairs:
            runs = one in self.nodes and other in self.nodes
            if runs and self.reaches(one, other) and not self._is_open(one, other):
                near, far = _End(self, one, other), _End(self, other, one)
                near.far, far.far = far, near
                self._ends[one, other], self._ends[other, one] = near, far
                self.nodes[one].links.link_attached(other, near)
                self.nodes[other].links.link_attached(one, far)

    def remove(self, name: str, *, is_silent: bool = False) -> None:
        """Remove a node as if its process had ended or, with `is_silent`, as if it had lost power without notice."""
        for (device, _), end in self._ends.items():
            if device == name:
                end.die(is_silent=is_silent)
        del self.nodes[name]

    def _is_open(self, one: str, other: str) -> bool:
        ends = self._ends.get((one, other)), self._ends.get((other, one))
        return any(end is not None and end.is_open for end in ends)


@dataclass(slots=True)
class _Packet:
    """One write to a link."""

    frames: list[bytes] | None
    """None marks that the sender has closed."""
    resend: asyncio.TimerHandle | None = None
    """The timeout of a packet that is lost, as long as the sender has not noticed."""
    is_due: bool = False
    """Whether it would have arrived without a partition."""


class _End:
    """One end of a link: a `Pipe` of its node."""

    far: _End

    def __init__(self, network: Network, device: str, peer: str) -> None:
        self.ahead_bytes = LINK_AHEAD_BYTES
        self.is_open = True
        self._network, self._device, self._peer = network, device, peer
        self._links = network.nodes[device].links
        self._sent: deque[_Packet] = deque()
        """The packets that the far end has not read, in order."""
        self._losses = 0
        self._blocked_bytes = 0

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that a partition is delaying."""
        return self._blocked_bytes if self.is_open else 0

    def send(self, frames: list[bytes]) -> None:
        """Send frames to the far end."""
        if self.is_open:
            if not self._network.reaches(self._device, self._peer):
                self._blocked_bytes += sum(map(len, frames))
            self._put(frames)

    def close(self) -> None:
        """Close the link, and notify this end's node."""
        if self.is_open:
            self.hang_up()
            asyncio.get_running_loop().call_soon(self._links.link_detached, self._peer, self)

    def use_constant_rate(self, pacer: ConstantRatePacer) -> bool:
        """Return False: these links never use constant-rate padding."""
        del pacer
        return False

    def hang_up(self) -> None:
        """Stop sending and receiving. The far end sees the close after everything that was sent before."""
        if self.is_open:
            self.is_open = False
            self._put(None)

    def die(self, *, is_silent: bool) -> None:
        """Hang up or, with `is_silent`, only fall silent. Frames that a partition is delaying are lost."""
        if not self._network.reaches(self._device, self._peer):
            for packet in self._sent:
                packet.frames = packet.frames and []
        if is_silent:
            self.is_open = False
        self.hang_up()

    def pass_on(self) -> None:
        """Deliver the frames that are due to the far end, unless a partition separates the ends."""
        far, sent = self.far, self._sent
        while sent and sent[0].is_due and self._network.reaches(self._device, self._peer):
            far.receive(sent.popleft().frames)
            if self._blocked_bytes:
                self._blocked_bytes = 0
                self._links.request_flush()

    def receive(self, frames: list[bytes] | None) -> None:
        """Receive frames from the far end; None means that it has closed."""
        if frames is None:
            self.close()
        if self.is_open and (losses := self._losses + self.far._losses):  # noqa: SLF001 - the same class
            self._links.link_losses(self._peer, losses)
        for frame in frames or ():
            if self.is_open:
                self._links.link_frame(self._peer, self, frame)

    def _put(self, frames: list[bytes] | None) -> None:
        self._sent.append(packet := _Packet(frames))
        self._transmit(packet)

    def _transmit(self, packet: _Packet, timeout_s: float = RESEND_S) -> None:
        loop, delay_s = asyncio.get_running_loop(), self._network.draw_delay_s()
        if self._network.draw_loss():
            self._losses += 1
            packet.resend = loop.call_later(
                2 * delay_s + timeout_s, self._transmit, packet, 2 * timeout_s
            )
        else:
            packet.resend = None
            loop.call_later(delay_s, self._on_due, packet)

    def _on_due(self, packet: _Packet) -> None:
        packet.is_due = True
        for earlier in self._sent if self._losses else ():
            if earlier is packet:
                break
            if earlier.resend is not None:
                earlier.resend.cancel()
                earlier.resend = None
                acknowledged_s = self._network.draw_delay_s()
                asyncio.get_running_loop().call_later(acknowledged_s, self._transmit, earlier)
        self.pass_on()
