"""Links with a delay: in memory among the other devices, and over TLS to the measured one."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

from flockmq_broker.api.node import LINK_AHEAD_BYTES
from flockmq_broker.server.links.link import DialledPipe

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.warehouse.packets import PacketLog
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.security.trust import Trust


class DelayedPipe:
    """A node's end of a link, which passes each frame to `receive` after a delay."""

    ahead_bytes = LINK_AHEAD_BYTES
    unsent_bytes = 0
    receive: Callable[[bytes], None]

    def __init__(self, delay_s: float = 0.0) -> None:
        self._delay_s = delay_s
        self.is_open = True

    def send(self, frames: list[bytes]) -> None:
        """Send frames, unless the link is closed."""
        for frame in frames if self.is_open else ():
            asyncio.get_running_loop().call_later(self._delay_s, self.receive, frame)

    def close(self) -> None:
        """Fall silent."""
        self.is_open = False

    def use_constant_rate(self, _pacer: Any, /) -> bool:
        """Return False, since these links are never padded."""
        return False


def frames_to(node: BrokerNode, peer: str, pipe: DelayedPipe) -> Callable[[bytes], None]:
    """Return the function that gives a node a frame on its link to `peer`."""
    return partial(node.links.link_frame, peer, pipe)


def link_in_memory(one: BrokerNode, other: BrokerNode, delay_s: float) -> None:
    """Link two nodes."""
    near, far = DelayedPipe(delay_s), DelayedPipe(delay_s)
    near.receive = frames_to(other, one.device, far)
    far.receive = frames_to(one, other.device, near)
    one.links.link_attached(other.device, near)
    other.links.link_attached(one.device, far)


class TlsWire:
    """The link of a neighbour to the measured device. It notes each frame in `log`."""

    own_ports: frozenset[int] = frozenset()

    def __init__(
        self, neighbour: BrokerNode, device: BrokerNode, delay_s: float, log: PacketLog
    ) -> None:
        self._neighbour, self._device, self._log = neighbour, device, log
        self._in, self._out = DelayedPipe(delay_s), DelayedPipe(delay_s)
        self._out.receive = frames_to(neighbour, device.device, self._in)
        self.frames_in = 0
        self.is_lost = False

    async def connect(self, trust: Trust) -> None:
        """Dial the device with the neighbour's identity."""
        name = self._neighbour.device
        pipe = DialledPipe(name, self._device.device, self, trust)

        def receive(frame: bytes) -> None:
            self.frames_in += 1
            self._log.note_frame(name, frame, is_in=True)
            pipe.send([frame])

        self._in.receive = receive
        await asyncio.get_running_loop().create_connection(
            lambda: pipe, "127.0.0.1", self._device.link_port, ssl=trust.client
        )
        pipe.introduce()
        await pipe.ready

    def cut(self) -> None:
        """Lose all frames from now on, as if the neighbour had lost power."""
        self._in.close()
        self._out.close()

    def link_dialled(self, peer: str, _pipe: object, /) -> None:
        """Give the neighbour its end of the link."""
        self._neighbour.links.link_attached(peer, self._in)

    def link_frame(self, _peer: str, _pipe: object, frame: bytes, /) -> None:
        """Pass a frame of the device on to the neighbour."""
        self._log.note_frame(self._neighbour.device, frame, is_in=False)
        self._out.send([frame])

    def link_detached(self, peer: str, _pipe: object, /) -> None:
        """Note that the device has closed the link."""
        self.is_lost = True
        self._neighbour.links.link_detached(peer, self._in)

    def request_flush(self) -> None:
        """Do nothing, since nothing is queued."""
