"""Identifies the device behind an address, through an introduction that each device retains on its own broker.

A seed is an address without a device name, but a link needs the name, which is part of the topics of all frames. So
each device keeps `{"device", "site", "protocol"}` retained on DEVICE_TOPIC of its own broker, readable by the same
clients as its status. Before dialling, a device that has only the address reads this topic as an ordinary client
without a client id. The same request measures the round trip to a device without a link.

The listener must answer within ASK_TIMEOUT_S and ANSWER_BYTES_MAX; otherwise `IntroductionError` gives the reason. If
this device has an identity, it connects over TLS, and the certificate must belong to the device that answers.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from flockmq_broker.base.errors import MalformedPacket, NotAdmitted
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import REFUSED_NOT_AUTHORIZED
from flockmq_broker.security.identity.tls import NOT_ADMITTED_HINT, PORTS_MIXED_UP_HINT, explain
from flockmq_broker.topics.topic_names import Id  # noqa: TC001 - msgspec reads the annotations

if TYPE_CHECKING:
    from flockmq_broker.base.runtime.host_lookup import HostLookup
    from flockmq_broker.security.trust import Trust

DEVICE_TOPIC: Final = "local/flockmq/device"
"""Topic of a device's introduction, retained."""
ASK_TIMEOUT_S: Final = 2.0
"""Timeout from SYN to the answer, the same as for a link (flockmq_broker/server/links/dialler.py)."""
ANSWER_BYTES_MAX: Final = 4096
"""CONNACK, SUBACK, PINGRESP and an introduction take less than 200 bytes."""
KEEP_ALIVE_S: Final = 10
_NOT_AUTHORIZED: Final = bytes([REFUSED_NOT_AUTHORIZED])
_HANGS_UP: Final = f"it closes the connection; {PORTS_MIXED_UP_HINT}"


class Introduction(msgspec.Struct, frozen=True):
    """A device's name, site and protocol."""

    device: Id
    site: Id
    protocol: int


class DeviceAnswer(NamedTuple):
    """The device that answered at an address, and the round-trip time."""

    introduction: Introduction
    rtt_ms: float


class IntroductionError(Exception):
    """No device that this device could link to answers at the address. The message describes what was found."""


def introduction(device: str, site: str) -> dict[str, Any]:
    """Return what to retain on DEVICE_TOPIC, as JSON."""
    return {"device": device, "site": site, "protocol": PROTOCOL}


async def identify_device(
    lookup: HostLookup, site: str, trust: Trust | None = None
) -> DeviceAnswer:
    """Ask which device of this site listens at an address.

    Args:
        lookup: The address. Reuse the same object for retries, since name resolution may take longer than
            ASK_TIMEOUT_S.
        site: This device's site.
        trust: Checks the certificate, over TLS; None: plain MQTT.

    Raises:
        IntroductionError: No device of this site and protocol answers.
    """
    answer = await identify_device_of_any_site(lookup, trust)
    if answer.introduction.site != site:
        peer = answer.introduction
        raise IntroductionError(f"{peer.device} belongs to site {peer.site}")
    return answer


async def identify_device_of_any_site(lookup: HostLookup, trust: Trust | None) -> DeviceAnswer:
    """Ask which device of any site listens at an address. See `identify_device`.

    Raises:
        IntroductionError: No device of this protocol, or of this fleet, answers.
    """
    try:
        async with time_limit(ASK_TIMEOUT_S):
            answer = await _ask(lookup, trust)
    except ssl.SSLError as error:
        raise IntroductionError(explain(error)) from None
    except NotAdmitted as error:
        raise IntroductionError(str(error)) from None
    except TimeoutError:
        raise IntroductionError("no flockmq device answers") from None
    except (OSError, ValueError, OverflowError, RecursionError, MalformedPacket) as error:
        raise IntroductionError(error_text(error, _HANGS_UP)) from None
    peer = answer.introduction
    if peer.protocol != PROTOCOL:
        raise IntroductionError(
            f"{peer.device} uses protocol {peer.protocol}, this device {PROTOCOL}"
        )
    return answer


async def _ask(lookup: HostLookup, trust: Trust | None) -> DeviceAnswer:
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport = await lookup.connect(lambda: protocol, None if trust is None else trust.client)
    writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    try:
        return await _exchange(_PacketReader(reader), writer, trust, str(lookup))
    except BaseException:
        writer.transport.abort()  # a TLS peer that is silent would delay closing by 30 s
        raise
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def _exchange(
    reader: _PacketReader, writer: asyncio.StreamWriter, trust: Trust | None, where: str
) -> DeviceAnswer:
    """Read the introduction, and measure the round trip."""
    writer.write(packets.encode_connect("", KEEP_ALIVE_S))
    accepted = await reader.next(packets.CONNACK)
    if accepted[-1:] != b"\0":
        hint = f"; {NOT_ADMITTED_HINT}" if trust and accepted[-1:] == _NOT_AUTHORIZED else ""
        raise IntroductionError(
            f"its broker refuses this device (CONNACK {accepted[-1:].hex()}){hint}"
        )
    writer.write(packets.encode_subscribe(1, [(DEVICE_TOPIC, 0)]))
    _, payload, _ = packets.parse_publish(0, await reader.next(packets.PUBLISH))
    who = msgspec.json.decode(payload, type=Introduction)
    if trust is not None:
        trust.admit_neighbour(writer.get_extra_info("peercert"), who.device, where)
    loop = asyncio.get_running_loop()
    asked_s = loop.time()
    writer.write(packets.PINGREQ_PACKET)
    await reader.next(packets.PINGRESP)
    rtt_ms = (loop.time() - asked_s) * 1000
    writer.write(packets.DISCONNECT_PACKET)
    return DeviceAnswer(who, rtt_ms)


class _PacketReader:
    """Reads the packets of one answer."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self._parser = packets.PacketParser(ANSWER_BYTES_MAX)
        self._read_bytes = 0
        self._packets: list[tuple[int, bytes]] = []

    async def next(self, expected_kind: int) -> bytes:
        """Return the body of the next packet of a kind, and skip others before it."""
        while True:
            while self._packets:
                kind, body = self._packets.pop(0)
                if kind == expected_kind:
                    return body
            data = await self._reader.read(ANSWER_BYTES_MAX)
            self._read_bytes += len(data)
            if not self._read_bytes:
                raise IntroductionError(_HANGS_UP)
            if not data or self._read_bytes > ANSWER_BYTES_MAX:
                raise IntroductionError("the program that listens there is not a flockmq device")
            self._packets += [(kind, body) for kind, _, body in self._parser.packets(data)]
