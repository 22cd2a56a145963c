"""Gives a receiver the keys of a datagram channel, over a mutual TLS connection that serves nothing else.

The receiver dials the origin's TLS port with the ALPN name KEYS_ALPN. The origin writes a random secret, and closes.
So the two need not be neighbours, and the origin parses nothing. Both must have valid certificates of role `device`.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from typing import TYPE_CHECKING, Final, cast

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from flockmq_broker.base.errors import NotAdmitted
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mesh.link.datagram_channel import Channel
from flockmq_broker.security.alpn import KEYS_ALPN
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.transport.tls_handshake import client_handshake

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.security.identity.member import Certificate
    from flockmq_broker.security.trust import Trust

SECRET_BYTES: Final = 68
"""The channel's number, the origin's key, and the receiver's key."""
EXCHANGE_S: Final = 3.0
"""Time-out of the exchange, which allows for one lost SYN and a busy Pi."""


class _ChaCha:
    """A `Cipher` with ChaCha20-Poly1305 (RFC 8439), since a Pi 4 has no instructions for AES."""

    def __init__(self, own_key: bytes, other_key: bytes) -> None:
        self._own, self._other = ChaCha20Poly1305(own_key), ChaCha20Poly1305(other_key)

    def encrypt(self, nonce: bytes, plaintext: bytes) -> bytes:
        return self._own.encrypt(nonce, plaintext, None)

    def decrypt(self, nonce: bytes, data: bytes) -> bytes | None:
        try:
            return self._other.decrypt(nonce, data, None)
        except InvalidTag:
            return None


def make_channel(device: str, secret: bytes, *, is_origin: bool) -> Channel:
    """Return this device's end of a channel to another."""
    keys = secret[4:36], secret[36:]
    cipher = _ChaCha(*(keys if is_origin else keys[::-1]))
    return Channel(device, int.from_bytes(secret[:4], "big"), cipher)


class KeyGrant(asyncio.Protocol):
    """The origin's end of the exchange, after the handshake. It passes the new channel to `add`."""

    def __init__(self, trust: Trust, add: Callable[[Channel, Certificate], None]) -> None:
        self._trust, self._add = trust, add

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Write a secret if the peer may have a link, and close."""
        stream, info = cast("asyncio.Transport", transport), transport.get_extra_info
        with contextlib.suppress(NotAdmitted):  # the trust store counts it
            holder = self._trust.admit(info("peercert"), (info("peername") or ("somewhere",))[0])
            if holder.identity.role is Role.DEVICE and info("ssl_object").version() == "TLSv1.3":
                secret = secrets.token_bytes(SECRET_BYTES)
                self._add(
                    make_channel(holder.identity.name, secret, is_origin=True), holder.certificate
                )
                stream.write(secret)
        # The kernel has the secret by then. A graceful close would let the peer hold the socket for 30 s.
        asyncio.get_running_loop().call_soon(stream.abort)


async def fetch_keys(
    trust: Trust, origin: str, host: str, port: int
) -> tuple[Channel, Certificate]:
    """Return a new channel to an origin, and the origin's certificate.

    Raises:
        OSError: The origin cannot be reached there, or gives no keys.
        NotAdmitted: Another member answers, or one whose certificate is not valid.
        ValueError: The host name is invalid.
    """
    reader = asyncio.StreamReader()
    async with time_limit(EXCHANGE_S):
        transport = await HostLookup(host, port).connect(asyncio.Protocol)
        try:
            address = transport.get_extra_info("peername")
            secured = await client_handshake(
                transport, trust.client_for_keys, asyncio.StreamReaderProtocol(reader)
            )
            tls = secured.get_extra_info("ssl_object")
            if not (address and tls and tls.selected_alpn_protocol() == KEYS_ALPN):
                raise ConnectionError("it offers no keys")
            holder = trust.admit_neighbour(tls.getpeercert(), origin, address[0])
            secret = await reader.readexactly(SECRET_BYTES)
        except EOFError:
            raise ConnectionError("it refuses this device") from None
        finally:
            transport.abort()
    channel = make_channel(origin, secret, is_origin=False)
    channel.address = address
    return channel, holder.certificate
