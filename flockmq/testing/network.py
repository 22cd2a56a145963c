"""In-memory links between the nodes of one process, which behave like TCP under partitions and crashes.

During a partition nothing arrives, not even the news that the other end has closed. If the partition ends before the
nodes give up the link, everything that was sent arrives late. Data that a node sent before it died still arrives,
unless there is a partition, and then the link closes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import LINK_AHEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.api.node import BrokerNode, ConstantRatePacer

__all__ = ["LATENCY_S", "Network"]

LATENCY_S: Final = 0.001
"""One-way latency, as in a wired network."""


class Network:
    """The running nodes, and the links between them."""

    def __init__(self) -> None:
        self.nodes: dict[str, BrokerNode] = {}
        self.partitions: dict[str, int] = {}
        """By device: the number of its network partition; a device that is not listed is in partition 0."""
        self._ends: dict[tuple[str, str], _End] = {}
        """By device and neighbour: the device's end of their last link."""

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


class _End:
    """One end of a link: a `Pipe` of its node."""

    far: _End

    def __init__(self, network: Network, device: str, peer: str) -> None:
        self.ahead_bytes = LINK_AHEAD_BYTES
        self.is_open = True
        self._network, self._device, self._peer = network, device, peer
        self._links = network.nodes[device].links
        self._sent: deque[list[bytes] | None] = deque()
        """The frames in flight, in order; None marks that this end has closed."""
        self._due = 0
        """The number of items in `_sent` that would have arrived without a partition."""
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
            self._sent = deque(None if frames is None else [] for frames in self._sent)
        if is_silent:
            self.is_open = False
        self.hang_up()

    def pass_on(self) -> None:
        """Deliver the frames that are due to the far end, unless a partition separates the ends."""
        far = self.far
        while self._due and self._network.reaches(self._device, self._peer):
            self._due -= 1
            far.receive(self._sent.popleft())
            if self._blocked_bytes:
                self._blocked_bytes = 0
                self._links.request_flush()

    def receive(self, frames: list[bytes] | None) -> None:
        """Receive frames from the far end; None means that it has closed."""
        if frames is None:
            self.close()
        for frame in frames or ():
            if self.is_open:
                self._links.link_frame(self._peer, self, frame)

    def _put(self, frames: list[bytes] | None) -> None:
        self._sent.append(frames)
        asyncio.get_running_loop().call_later(LATENCY_S, self._on_due)

    def _on_due(self) -> None:
        self._due += 1
        self.pass_on()
