"""A simulated network that also carries datagrams. Its user hands out the keys."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.delivery.datagram_receiver import POLL_MS
from sim.network import Network
from sim.path import Path, PathConditions
from sim.randomness import stream

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.datagram_channel import Channel, Datagram

__all__ = ["DatagramNetwork", "NoCipher"]


class NoCipher:
    """Adds a tag of the real length, and hides nothing. The tag is the key."""

    def __init__(self, key: int) -> None:
        self._tag = key.to_bytes(16)

    def encrypt(self, nonce: bytes, plaintext: bytes) -> bytes:
        """Add the tag."""
        return plaintext + self._tag

    def decrypt(self, nonce: bytes, data: bytes) -> bytes | None:
        """Remove the tag; return None if it is that of another key."""
        return data[:-16] if data.endswith(self._tag) else None


class DatagramNetwork(Network):
    """A `Network` in which any two devices can exchange datagrams, which overtake each other freely."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.air = PathConditions()
        """The latency, loss and duplication of datagrams."""
        self.unreachable: set[tuple[str, str]] = set()
        """The senders and receivers between which all datagrams are lost."""
        self.datagrams: list[tuple[str, bytes]] = []
        """The sender and bytes of each datagram so far."""
        super().__init__(*arguments, **options)
        self._air = Path("", "", self.air, stream(self.seed, "datagrams"))
        self._poll(None)

    def open_channel(self, at_origin: Channel, at_receiver: Channel) -> None:
        """Give two devices their ends of a channel."""
        self.devices[at_receiver.device].running.datagram_sender.add(at_origin, self.now_ns)
        self.devices[at_origin.device].running.datagram_receiver.add(at_receiver)

    def turn(self, name: str) -> None:
        """End a turn of a device, and send its datagrams."""
        outgoing = self.devices[name].running.datagram_sender.outgoing
        super().turn(name)
        for datagram in outgoing:
            self._transmit(name, datagram, is_interest=False)
        outgoing.clear()

    def _poll(self, _: None) -> None:
        for name, device in self.devices.items():
            if device.mesh is not None:
                for interest in device.mesh.datagram_receiver.due_interests(self.now_ns):
                    self._transmit(name, interest, is_interest=True)
        self.after(POLL_MS, self._poll, None)

    def _transmit(self, source: str, datagram: Datagram, *, is_interest: bool) -> None:
        self.datagrams.append((source, datagram.data))
        random = self._air.random
        for _ in range(1 + (random.random() < self.air.duplicate)):
            if random.random() >= self.air.loss:
                self.at(
                    self.now_ns + self._air.delay_ns(), self._land, (source, datagram, is_interest)
                )

    def _land(self, what: tuple[str, Datagram, bool]) -> None:
        source, (channel, data), is_interest = what
        mesh = self.devices[channel.device].mesh
        if mesh is None or (source, channel.device) in self.unreachable:
            return
        if not is_interest:
            mesh.datagram_receiver.receive(source, data, source, self.now_ns)
            self.turn(channel.device)
        elif answer := mesh.datagram_sender.receive(data, source, self.now_ns):
            self._transmit(channel.device, answer, is_interest=False)
