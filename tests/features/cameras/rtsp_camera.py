"""A network camera on the loopback that sends H.264 over RTSP, with the habits of real ones.

The encoder stores each macroblock uncompressed (I_PCM), so it needs no library, and suits only small pictures.

Sources: ITU-T H.264, section 7.3; RFC 2326 (RTSP); RFC 6184 (H.264 in RTP).
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
import time
from itertools import count
from typing import TYPE_CHECKING, Final, Self

import cv2
import numpy as np

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from flockmq.features.cameras.frames import Picture

__all__ = ["RtspCamera"]

BLOCK: Final = 16
"""The side of a macroblock."""
CLOCK_HZ: Final = 90_000
_DESCRIPTION: Final = "v=0\r\nm=video 0 RTP/AVP 96\r\na=rtpmap:96 H264/90000\r\na=control:video\r\n"
_DAMAGED: Final = b"\x41\x98\x55" + b"\x55" * 20
"""A slice that refers to a parameter set which does not exist."""


class RtspCamera:
    """A camera that serves one client at a time, until its context ends.

    Args:
        look: Returns the frame with a number, BGR. Its sides are multiples of 16, and at most 192.
        frames_per_s: The frame rate.
        key_every: The distance between key frames.
        first: The number of a client's first frame. A client cannot decode anything before the next key frame.
        answer_s: How long the camera takes for each answer.
        damaged: The numbers of the frames that are damaged on their way.

    Attributes:
        address: The stream's address.
        clients: How many clients have connected.
        sent_s: When each frame was last sent, by number, on the monotonic clock.
    """

    def __init__(
        self,
        look: Callable[[int], Picture],
        frames_per_s: float,
        *,
        key_every: int = 10,
        first: int = 0,
        answer_s: float = 0.0,
        damaged: Container[int] = (),
    ) -> None:
        self._look = look
        self._frames_per_s = frames_per_s
        self._key_every = key_every
        self._first = first
        self._answer_s = answer_s
        self._damaged = damaged
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self.address = f"rtsp://127.0.0.1:{self._listener.getsockname()[1]}/live"
        self.clients = 0
        self.sent_s: dict[int, float] = {}

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def _serve(self) -> None:
        while not self._ended.is_set():
            with contextlib.suppress(OSError), self._listener.accept()[0] as client:
                self.clients += 1
                client.settimeout(5)  # a client that stops reading must not keep the thread
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self._answer_until_play(client):
                    self._stream(client)

    def _answer_until_play(self, client: socket.socket) -> bool:
        while request := client.recv(4096).decode():
            self._ended.wait(self._answer_s)
            body = _DESCRIPTION if request.startswith("DESCRIBE") else ""
            number = request.partition("CSeq: ")[2].split()[0]
            client.sendall(
                f"RTSP/1.0 200 OK\r\nCSeq: {number}\r\nSession: 1\r\nTransport: RTP/AVP/TCP;interleaved=0-1\r\n"
                f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
            )
            if request.startswith("PLAY"):
                return True
        return False

    def _stream(self, client: socket.socket) -> None:
        began_s, packets = time.monotonic(), count()
        for number in count(self._first):
            due_s = (number - self._first) / self._frames_per_s
            if self._ended.wait(max(0.0, began_s + due_s - time.monotonic())):
                return
            units = _encoded(self._look(number), number % self._key_every)
            if number in self._damaged:
                units = [_DAMAGED]
            self.sent_s[number] = time.monotonic()
            for unit in units:
                kind = 96 | (unit is units[-1]) << 7  # the marker ends a frame
                stamp = round(due_s * CLOCK_HZ)
                packet = struct.pack(">BBHII", 0x80, kind, next(packets) % 2**16, stamp, 1) + unit
                client.sendall(struct.pack(">cBH", b"$", 0, len(packet)) + packet)


def _encoded(picture: Picture, since_key: int) -> list[bytes]:
    """Return the NAL units of a frame. A key frame begins with the parameter sets."""
    rows, columns = picture.shape[0] // BLOCK, picture.shape[1] // BLOCK
    # Without zeros, no sample looks like a start code.
    samples = np.maximum(cv2.cvtColor(picture, cv2.COLOR_BGR2YUV_I420).ravel(), 1)
    planes = np.split(samples, [len(samples) * 4 // 6, len(samples) * 5 // 6])
    blocks = np.hstack(
        [
            plane.reshape(rows, side, columns, side).swapaxes(1, 2).reshape(rows * columns, -1)
            for plane, side in zip(planes, (BLOCK, BLOCK // 2, BLOCK // 2), strict=True)
        ]
    )
    if since_key:
        sets, header = [], f"01000001{_golomb(0, 5, 0)}{since_key % 256:08b}000{_golomb(0)}"
        block_header = _golomb(0, 30)
    else:
        sequence = f"{_golomb(0, 4, 2, 1)}0{_golomb(columns - 1, rows - 1)}11001"
        parameters = f"{_golomb(0, 0)}00{_golomb(0, 0, 0)}000{_golomb(0, 0, 0)}0001"
        sets = [b"\x67\x42\xc0\x1e" + _packed(sequence), b"\x68" + _packed(parameters)]
        header = f"01100101{_golomb(0, 7, 0)}{0:08b}{_golomb(0)}00{_golomb(0)}"
        block_header = _golomb(25)
    data = _packed(block_header).join(block.tobytes() for block in blocks)
    return [*sets, _packed(header + block_header) + data + b"\x80"]


def _golomb(*numbers: int) -> str:
    """Return the bits of numbers in the exponential Golomb code."""
    return "".join(f"{each + 1:0{2 * (each + 1).bit_length() - 1}b}" for each in numbers)


def _packed(bits: str) -> bytes:
    """Return bits as bytes, the last one filled with zeros."""
    size = -(-len(bits) // 8)
    return int(bits.ljust(8 * size, "0"), 2).to_bytes(size)
