"""The far end of one TLS link to the measured device. It speaks as much of the protocol as a healthy link needs."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from flockmq_broker.mesh.interest.peer_mutes import PeerMutes
from flockmq_broker.mesh.limits import IHAVE_DELAY_MS
from flockmq_broker.mesh.wire import control, frame
from flockmq_broker.server.links.link import DialledPipe

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_broker.mesh.wire.bundle import Header
    from flockmq_broker.security.trust import Trust


class StandInLink:
    """The link of the stand-in `name` to `device`. `certificates` has those of all stand-ins, by signer."""

    def __init__(
        self, name: str, device: str, trust: Trust, certificates: Mapping[int, bytes]
    ) -> None:
        self.name, self._trust, self._certificates = name, trust, certificates
        self.mutes = PeerMutes()
        self.sent_bytes = self.received_bytes = self.sent_frames = 0
        self.is_lost = False
        self._granted_bytes = self._spent_bytes = 0
        self.own_ports: frozenset[int] = frozenset()
        self._pipe = DialledPipe(name, device, self, trust)
        self._greeted = asyncio.Event()
        self._unannounced: dict[tuple[str, int], int] = {}
        self._delay_s = IHAVE_DELAY_MS / 1e3 * (1 if name < device else 1.5)

    async def connect(self, port: int) -> None:
        """Dial the device, and exchange hellos."""
        await asyncio.get_running_loop().create_connection(
            lambda: self._pipe, "127.0.0.1", port, ssl=self._trust.client
        )
        self._pipe.introduce()
        await self._greeted.wait()

    def close(self) -> None:
        """Close the link."""
        self._pipe.close()

    def send(self, record: bytes) -> None:
        """Send a frame with one record."""
        data = frame.encode_frame([record])
        self.sent_bytes += len(data)
        self.sent_frames += 1
        self._pipe.send([data])

    def push(self, record: bytes, *, is_reliable: bool) -> None:
        """Send a bundle. Without credit, drop a best-effort one, which a real neighbour would soon replace."""
        if is_reliable or self._spent_bytes < self._granted_bytes:
            self._spent_bytes += len(record)
            self.send(record)

    def tell(self, message: Any) -> None:
        """Send a control message."""
        self.send(control.encode_control(message))

    def announce(self, header: Header) -> None:
        """Announce a bundle soon, unless the device does so first."""
        if not self._unannounced:
            asyncio.get_running_loop().call_later(self._delay_s, self._send_announcements)
        self._unannounced[header.stream] = header.sequence

    def link_dialled(self, _peer: str, _pipe: object, /) -> None:
        """Send the hello, and credit that never ends."""
        clock, stamp = time.time_ns() // 10**6 << 16, time.monotonic_ns()
        self.tell(
            control.Hello(
                frame.PROTOCOL, self.name, 1, 0, clock, heard=True, unpacks=True, stamp=stamp
            )
        )
        self.send(frame.encode_credit(2**50))

    def link_detached(self, _peer: str, _pipe: object, /) -> None:
        """Note that the link is lost."""
        self.is_lost = True
        self._greeted.set()

    def link_frame(self, _peer: str, _pipe: object, data: bytes, /) -> None:
        """Count a frame of the device, and handle its control messages."""
        self.received_bytes += len(data)
        for kind, body in frame.decode_frame(data):
            if kind == frame.HELLO:
                self._greeted.set()
            elif kind == frame.CREDIT:
                self._granted_bytes = frame.decode_credit(body)
            elif kind in {frame.PING, frame.MUTES, frame.IHAVE, frame.CERTIFICATE_REQUEST}:
                self._handle(control.decode_control(kind, body))

    def request_flush(self) -> None:
        """Do nothing, since nothing is queued."""

    def _handle(self, message: object) -> None:
        match message:
            case control.Ping(stamp, _, granted_bytes):
                self._granted_bytes = granted_bytes
                self.send(frame.encode_record(frame.PONG, stamp.to_bytes(8)))
            case control.Mutes():
                self.mutes.apply(message, time.monotonic_ns())
            case control.CertificateRequest(signers):
                self.tell(
                    control.Certificates([(each, self._certificates[each]) for each in signers])
                )
            case control.IHave(entries):
                for origin, lane, _, sequence, _ in entries:
                    if self._unannounced.get((origin, lane)) == sequence:
                        self._unannounced[origin, lane] = 0

    def _send_announcements(self) -> None:
        due, self._unannounced = self._unannounced, {}
        if entries := [(*stream, 1, sequence, 2) for stream, sequence in due.items() if sequence]:
            self.tell(control.IHave(entries))
