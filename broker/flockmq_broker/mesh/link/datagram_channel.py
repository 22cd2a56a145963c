"""The wire format of datagrams: `u32 channel, u64 number, ciphertext`. The first twelve bytes are the nonce.

A receiver sends interests, and an origin sends VALUES records, whole or in fragments. Each direction has
its own key, and numbers that only rise, so nothing can be replayed or reflected. An overtaken datagram is dropped, too.
"""

from __future__ import annotations

import struct
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from flockmq_broker.mesh.tables.interests import TOPICS_MAX
from flockmq_broker.mesh.wire.frame import InvalidFrameError

DATAGRAM_BYTES_MAX: Final = 8_192
"""The maximum size of a datagram: seven packets, which all arrive about half of the time at 10 % loss. Longer records
are sent only over the links."""
UNFRAGMENTED_BYTES_MAX: Final = 1_232
"""The longest datagram that fits the smallest MTU of IPv6. Longer ones are sent as PART records, because many firewalls
drop IP fragments."""
OVERHEAD_BYTES: Final = 28
"""The bytes that the nonce and the authentication tag add to each datagram."""
OUTAGE: Final = 4
"""The number of consecutive lost datagrams that counts as an outage. At 10 % random loss, only one datagram in 10,000
begins such a run."""
_NONCE: Final = struct.Struct(">IQ")
_INTEREST: Final = struct.Struct(">Q?")

Address: TypeAlias = Any
"""A datagram's destination address, in whatever form the socket layer uses."""


class Cipher(Protocol):
    """Authenticated encryption, with one key for each direction."""

    def encrypt(self, nonce: bytes, plaintext: bytes) -> bytes:
        """Return the ciphertext and its tag."""

    def decrypt(self, nonce: bytes, data: bytes) -> bytes | None:
        """Return the plaintext; None if authentication fails."""


class Channel:
    """One end of the encrypted datagram channel between a subscribing device and a publishing one (the origin).

    Args:
        device: The device at the other end.
        number: Identifies the channel at the origin.
        cipher: Has keys that no other channel has ever had.
        address: Where the other end is. The channel follows the newest authentic datagram.
    """

    def __init__(self, device: str, number: int, cipher: Cipher, address: Address = None) -> None:
        self.device, self.number, self.address = device, number, address
        self._cipher = cipher
        self._sent = self._received = 0
        self.missed = 0
        """The number of datagrams that gaps in the sequence numbers have revealed as lost. The user resets this."""

    def seal(self, plaintext: bytes) -> Datagram:
        """Encrypt a plaintext into a datagram with the next sequence number."""
        self._sent += 1
        nonce = _NONCE.pack(self.number, self._sent)
        return Datagram(self, nonce + self._cipher.encrypt(nonce, plaintext))

    def skip(self) -> None:
        """Skip some sequence numbers, so that the other end notices an outage."""
        self._sent += OUTAGE

    def open(self, data: bytes, address: Address) -> bytes:
        """Return the plaintext of a datagram.

        Raises:
            InvalidFrameError: It is not authentic, or not the newest. Nothing has changed then.
        """
        if not OVERHEAD_BYTES <= len(data) <= DATAGRAM_BYTES_MAX:
            raise InvalidFrameError("datagram of an invalid size")
        _, number = _NONCE.unpack_from(data)
        if number <= self._received:
            raise InvalidFrameError("datagram repeated or overtaken")
        plaintext = self._cipher.decrypt(data[: _NONCE.size], data[_NONCE.size :])
        if plaintext is None:
            raise InvalidFrameError("datagram not authentic")
        if self._received:
            self.missed += number - self._received - 1
        self._received, self.address = number, address
        return plaintext


class Datagram(NamedTuple):
    """An encrypted datagram that is ready to be sent, and its channel."""

    channel: Channel
    data: bytes


def channel_of(data: bytes) -> int:
    """Return the channel number in a datagram's header, which is not authenticated yet."""
    return int.from_bytes(data[:4], "big")


class Interest(NamedTuple):
    """A receiver's interest: all topics that it wants from one origin as datagrams."""

    sent_ns: int
    """The receiver's monotonic time."""
    resets: bool
    """Whether the origin must discard its estimate of the receiver's clock, and start again from `sent_ns`."""
    topics: list[int]


def encode_interest(interest: Interest) -> bytes:
    """Encode an interest."""
    topics = interest.topics[:TOPICS_MAX]
    return _INTEREST.pack(interest.sent_ns, interest.resets) + struct.pack(
        f">{len(topics)}Q", *topics
    )


def decode_interest(plaintext: bytes) -> Interest:
    """Decode an interest, or raise `InvalidFrameError`."""
    count, rest = divmod(len(plaintext) - _INTEREST.size, 8)
    if rest or not 0 <= count <= TOPICS_MAX or plaintext[0] >> 7:
        raise InvalidFrameError("datagram request with an invalid size or stamp")
    sent_ns, resets = _INTEREST.unpack_from(plaintext)
    return Interest(
        sent_ns, resets, list(struct.unpack_from(f">{count}Q", plaintext, _INTEREST.size))
    )
